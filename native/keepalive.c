/* The keepalive thread, documented in keepalive.h. */
#define _GNU_SOURCE
#include "keepalive.h"

#include <assert.h>
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>

#include "blake2s.h"

#define CONNECTIONS_MAX 1024 /* One connection per peer in the largest cluster. */
#define INTERVAL_NS 100000000LL  /* The time between keepalive messages. */
#define BUSY_AFTER_NS 150000000LL /* The main thread counts as busy after this long without a check-in. */
#define BUSY_MAX_NS 300000000000LL /* After this long the main thread counts as hung, and keepalives stop. */
#define SCRIPT_BUSY_MAX_NS 1000000000LL /* The shorter limit that applies while Lua is running. */

volatile int redraft_keepalive_in_script[1];

typedef struct {
    int fd;
    int signs;
    uint64_t sequence; /* The number of messages sent on this connection. */
    uint8_t key[BLAKE2S_KEY_BYTES];
} connection;

struct redraft_keepalive {
    pthread_t thread;
    pthread_mutex_t lock;
    pthread_cond_t stopped;
    clockid_t cpu_clock; /* The CPU-time clock of the watched thread. */
    int stopping;        /* `lock` protects this field and all below it. */
    int64_t checked_in_ns;
    uint64_t message;
    int count;
    connection connections[CONNECTIONS_MAX];
};

static int64_t now_ns(clockid_t clock) {
    struct timespec now;
    if (clock_gettime(clock, &now) != 0) return 0;
    return (int64_t)now.tv_sec * 1000000000LL + now.tv_nsec;
}

static void send_one(connection *to, uint64_t message) {
    uint8_t bytes[sizeof message + BLAKE2S_MAC_BYTES];
    size_t size = to->signs ? sizeof bytes : sizeof message;
    memcpy(bytes, &message, sizeof message);
    if (to->signs) {
        uint64_t numbered[2] = {to->sequence, message};
        redraft_blake2s(to->key, (const uint8_t *)numbered, sizeof numbered, bytes + sizeof message);
    }
    ssize_t sent = send(to->fd, bytes, size, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent <= 0) return;
    to->sequence++;
    /* A partial send would misalign all later messages. */
    if ((size_t)sent < size) shutdown(to->fd, SHUT_RDWR);
}

static void send_all(redraft_keepalive *keepalive) {
    for (int i = 0; i < keepalive->count; i++) send_one(&keepalive->connections[i], keepalive->message);
}

static void *run(void *argument) {
    redraft_keepalive *keepalive = argument;
    int64_t used_ns = now_ns(keepalive->cpu_clock);
    pthread_mutex_lock(&keepalive->lock);
    while (!keepalive->stopping) {
        int64_t until_ns = now_ns(CLOCK_MONOTONIC) + INTERVAL_NS;
        struct timespec until = {until_ns / 1000000000LL, until_ns % 1000000000LL};
        pthread_cond_timedwait(&keepalive->stopped, &keepalive->lock, &until);
        int64_t silent_ns = now_ns(CLOCK_MONOTONIC) - keepalive->checked_in_ns;
        int64_t before_ns = used_ns;
        used_ns = now_ns(keepalive->cpu_clock);
        int64_t busy_max_ns = redraft_keepalive_in_script[0] ? SCRIPT_BUSY_MAX_NS : BUSY_MAX_NS;
        /* A thread that uses no CPU time is stuck in a system call, so other nodes should take over. */
        if (silent_ns > BUSY_AFTER_NS && silent_ns < busy_max_ns && used_ns > before_ns) send_all(keepalive);
    }
    pthread_mutex_unlock(&keepalive->lock);
    return NULL;
}

redraft_keepalive *redraft_keepalive_start(void) {
    redraft_keepalive *keepalive = calloc(1, sizeof *keepalive);
    if (keepalive == NULL) return NULL;
    pthread_condattr_t monotonic;
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&keepalive->stopped, &monotonic);
    pthread_condattr_destroy(&monotonic);
    pthread_mutex_init(&keepalive->lock, NULL);
    keepalive->checked_in_ns = now_ns(CLOCK_MONOTONIC);
    sigset_t all, before; /* Block signals in the new thread: Python's main thread handles them. */
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int failed = pthread_getcpuclockid(pthread_self(), &keepalive->cpu_clock) ||
                 pthread_create(&keepalive->thread, NULL, run, keepalive);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (!failed) return keepalive;
    pthread_cond_destroy(&keepalive->stopped);
    pthread_mutex_destroy(&keepalive->lock);
    free(keepalive);
    return NULL;
}

void redraft_keepalive_check_in(redraft_keepalive *keepalive, uint64_t message) {
    pthread_mutex_lock(&keepalive->lock);
    keepalive->checked_in_ns = now_ns(CLOCK_MONOTONIC);
    keepalive->message = message;
    pthread_mutex_unlock(&keepalive->lock);
}

int redraft_keepalive_add(redraft_keepalive *keepalive, int fd, const uint8_t *key) {
    connection added = {.fd = fd, .signs = key != NULL};
    if (key != NULL) memcpy(added.key, key, sizeof added.key);
    pthread_mutex_lock(&keepalive->lock);
    assert(keepalive->count >= 0 && keepalive->count <= CONNECTIONS_MAX);
    int full = keepalive->count == CONNECTIONS_MAX;
    if (!full) keepalive->connections[keepalive->count++] = added;
    pthread_mutex_unlock(&keepalive->lock);
    return full ? ENOSPC : 0;
}

void redraft_keepalive_remove(redraft_keepalive *keepalive, int fd) {
    pthread_mutex_lock(&keepalive->lock);
    for (int i = 0; i < keepalive->count; i++)
        if (keepalive->connections[i].fd == fd) {
            keepalive->connections[i] = keepalive->connections[--keepalive->count];
            break;
        }
    pthread_mutex_unlock(&keepalive->lock);
}

void redraft_keepalive_stop(redraft_keepalive *keepalive) {
    pthread_mutex_lock(&keepalive->lock);
    keepalive->stopping = 1;
    pthread_cond_signal(&keepalive->stopped);
    pthread_mutex_unlock(&keepalive->lock);
    pthread_join(keepalive->thread, NULL);
    pthread_cond_destroy(&keepalive->stopped);
    pthread_mutex_destroy(&keepalive->lock);
    free(keepalive);
}
