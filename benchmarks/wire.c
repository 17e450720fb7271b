/* wire NANOSECONDS: writes each packet of a TUN device, its standard input, back to it that much later.
 *
 * The relay of the drills is in Python, and would take too much of the cores that it shares with the servers.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000LL
#define PACKETS_MAX 4096 /* Further packets wait in the device's queue. */

static int64_t due_ns[PACKETS_MAX];
static ssize_t lengths[PACKETS_MAX];
static char packets[PACKETS_MAX][MTU];

static int64_t clock_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND_NS + time.tv_nsec;
}

int main(int argc, char **argv) {
    if (argc != 2) return 2;
    int64_t delay_ns = atoll(argv[1]);
    fcntl(STDIN_FILENO, F_SETFL, O_NONBLOCK);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    /* Where the kernel allows it, neither timers nor busy servers lengthen the delay. */
    prctl(PR_SET_TIMERSLACK, 1);
    sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = 1});

    for (int oldest = 0, held = 0;;) {
        int64_t left_ns = held ? due_ns[oldest] - clock_ns() : SECOND_NS;
        int next = (oldest + held) % PACKETS_MAX, has_room = held < PACKETS_MAX;
        if (left_ns <= 0) {
            if (write(STDIN_FILENO, packets[oldest], lengths[oldest]) < 0) return 1;
            oldest = (oldest + 1) % PACKETS_MAX;
            held--;
        } else if (has_room && (lengths[next] = read(STDIN_FILENO, packets[next], MTU)) > 0) {
            due_ns[next] = clock_ns() + delay_ns;
            held++;
        } else {
            struct pollfd device = {.fd = STDIN_FILENO, .events = has_room ? POLLIN : 0};
            ppoll(&device, 1, &(struct timespec){left_ns / SECOND_NS, left_ns % SECOND_NS}, NULL);
        }
    }
}
