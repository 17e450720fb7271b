/*
 * The least that a node with ReadIndex must do for GET: read a request, hear from one peer, send a reply.
 * It parses nothing and stores nothing.  `python -m benchmarks.floor` builds and runs it.
 *
 *     floor CLIENT_PORT PEER_PORT [PORT_OF_THE_PEER_TO_ASK]
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

enum { CLIENTS_MAX = 4096, ROUND_BYTES = 36, CONNECT_RETRY_US = 10000 };
static const char REPLY[] = "$64\r\n0123456789012345678901234567890123456789012345678901234567890123\r\n";
static const char NO_CONFIG[] = "-ERR\r\n-ERR\r\n"; /* redis-benchmark begins with two CONFIG GETs */

typedef struct {
    int count, fds[CLIENTS_MAX];
} clients;

static int epoll_fd;

static int checked(int result) {
    if (result >= 0) return result;
    perror("floor");
    exit(EXIT_FAILURE);
}

static int watch(int fd) {
    checked(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)));
    checked(epoll_ctl(epoll_fd, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN, {.fd = fd}}));
    return fd;
}

static struct sockaddr_in loopback(const char *port) {
    return (struct sockaddr_in){AF_INET, htons((uint16_t)atoi(port)), {htonl(INADDR_LOOPBACK)}, {0}};
}

static int listen_on(struct sockaddr_in address) {
    int fd = checked(socket(AF_INET, SOCK_STREAM, 0));
    checked(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)));
    checked(bind(fd, (struct sockaddr *)&address, sizeof address));
    checked(listen(fd, CLIENTS_MAX));
    return watch(fd);
}

static int connect_to(struct sockaddr_in address) {
    for (;; usleep(CONNECT_RETRY_US)) {
        int fd = checked(socket(AF_INET, SOCK_STREAM, 0));
        if (connect(fd, (struct sockaddr *)&address, sizeof address) == 0) return watch(fd);
        close(fd);
    }
}

static void move(clients *to, clients *from) {
    memcpy(to->fds, from->fds, (size_t)from->count * sizeof(int));
    to->count = from->count;
    from->count = 0;
}

int main(int argc, char **argv) {
    static clients waiting, in_round, confirmed;
    static struct epoll_event events[CLIENTS_MAX];
    char input[4096] = {0};
    epoll_fd = checked(epoll_create1(0));
    int client_port = listen_on(loopback(argv[1])), peer_port = listen_on(loopback(argv[2]));
    int asked = argc > 3 ? connect_to(loopback(argv[3])) : -1, asking = -1;
    for (;;) {
        for (int i = 0, count = epoll_wait(epoll_fd, events, CLIENTS_MAX, -1); i < count; i++) {
            int fd = events[i].data.fd;
            ssize_t size;
            if (fd == client_port) watch(checked(accept(fd, NULL, NULL)));
            else if (fd == peer_port) asking = watch(checked(accept(fd, NULL, NULL)));
            else if ((size = recv(fd, input, sizeof input, 0)) <= 0) close(fd);
            else if (fd == asking) send(fd, input, ROUND_BYTES, MSG_NOSIGNAL);
            else if (fd == asked) move(&confirmed, &in_round);
            else if (memmem(input, (size_t)size, "CONFIG", 6)) send(fd, NO_CONFIG, sizeof NO_CONFIG - 1, MSG_NOSIGNAL);
            else if (waiting.count < CLIENTS_MAX) waiting.fds[waiting.count++] = fd;
        }
        if (asked < 0) {
            move(&confirmed, &waiting);
        } else if (waiting.count && !in_round.count) { /* the next round passes while the last is answered */
            move(&in_round, &waiting);
            send(asked, input, ROUND_BYTES, MSG_NOSIGNAL);
        }
        for (int i = 0; i < confirmed.count; i++) send(confirmed.fds[i], REPLY, sizeof REPLY - 1, MSG_NOSIGNAL);
        confirmed.count = 0;
    }
}
