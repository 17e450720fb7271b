/* The log's writer thread, documented in writer.h. */
#define _GNU_SOURCE
#include "writer.h"

#include <assert.h>
#include <errno.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "record.h"

typedef struct job {
    struct job *next;
    int fd;
    int restart;
    uint64_t offset;
    uint8_t *batch;
    size_t length;
    uint32_t seed;
} job;

struct redraft_writer {
    pthread_t thread;
    pthread_mutex_t lock;
    job *first, *last; /* The queue of jobs, protected by `lock`. */
    /* This semaphore is posted when a job enters the empty queue, and once more to stop the thread.  A
     * condition variable would cost an extra system call after each wait.
     */
    sem_t queued;
    _Atomic uint64_t durable;
    _Atomic int error, is_muted;
    _Atomic uint64_t sync_counts[REDRAFT_SYNC_BUCKETS], sync_usec;
    int event_fd, mark_fd;
    uint32_t chain; /* The last checksum written; used only by the writer thread. */
};

static void signal_eventfd(redraft_writer *writer) {
    const uint64_t one = 1;
    while (write(writer->event_fd, &one, sizeof one) < 0 && errno == EINTR) continue;
}

static int write_all(int fd, const uint8_t *bytes, size_t length, uint64_t offset) {
    while (length > 0) {
        ssize_t wrote = pwrite(fd, bytes, length, (off_t)offset);
        if (wrote < 0) {
            if (errno == EINTR) continue;
            return errno;
        }
        if (wrote == 0) return EIO;
        bytes += wrote;
        length -= (size_t)wrote;
        offset += (uint64_t)wrote;
    }
    return 0;
}

static uint64_t now_usec(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000 + (uint64_t)now.tv_nsec / 1000;
}

static void count_sync(redraft_writer *writer, uint64_t usec) {
    int bucket = 0;
    while (bucket < REDRAFT_SYNC_BUCKETS - 1 && usec >> bucket) bucket++;
    atomic_fetch_add(&writer->sync_counts[bucket], 1);
    atomic_fetch_add(&writer->sync_usec, usec);
}

static int sync_up_to(redraft_writer *writer, int fd, uint64_t sequence) {
    assert(sequence > atomic_load(&writer->durable));
    const uint64_t began = now_usec();
    while (fdatasync(fd) < 0)
        if (errno != EINTR) return errno;
    count_sync(writer, now_usec() - began);
    atomic_store(&writer->durable, sequence);
    return 0;
}

/* Write the queued batches.  Each file is synced before the next is written, so that batches in a later file
 * can record the earlier file as durable.
 */
static int write_jobs(redraft_writer *writer, const job *jobs) {
    assert(atomic_load(&writer->error) == 0);
    uint64_t sequence = 0;
    int error = 0;
    for (const job *each = jobs; each != NULL && error == 0; each = each->next) {
        if (each->restart) writer->chain = each->seed;
        writer->chain =
            redraft_batch_seal(each->batch, each->length, each->seed, writer->chain, atomic_load(&writer->durable));
        memcpy(&sequence, each->batch + 8, sizeof sequence);
        error = write_all(each->fd, each->batch, each->length, each->offset);
        if (error == 0 && (each->next == NULL || each->next->fd != each->fd))
            error = sync_up_to(writer, each->fd, sequence);
    }
    assert(error != 0 || atomic_load(&writer->durable) == sequence);
    return error;
}

/* A failure is ignored, because a mark that is behind is still true. */
static void write_mark(redraft_writer *writer) {
    const uint64_t durable = atomic_load(&writer->durable), field[] = {durable, ~durable};
    (void)write_all(writer->mark_fd, (const uint8_t *)field, sizeof field, 0);
}

static void *run(void *argument) {
    redraft_writer *writer = argument;
    for (;;) {
        while (sem_wait(&writer->queued) < 0) continue; /* sem_wait fails only if it is interrupted. */
        pthread_mutex_lock(&writer->lock);
        job *jobs = writer->first;
        writer->first = writer->last = NULL;
        pthread_mutex_unlock(&writer->lock);
        if (jobs == NULL) return NULL;
        if (atomic_load(&writer->error) == 0) {
            int error = write_jobs(writer, jobs);
            if (error != 0) atomic_store(&writer->error, error);
            if (error != 0 || !atomic_load(&writer->is_muted)) signal_eventfd(writer);
            if (error == 0 && writer->mark_fd >= 0) write_mark(writer);
        }
        while (jobs != NULL) {
            job *next = jobs->next;
            free(jobs);
            jobs = next;
        }
    }
}

redraft_writer *redraft_writer_start(int event_fd, int mark_fd, uint64_t durable, uint32_t chain) {
    redraft_writer *writer = calloc(1, sizeof *writer);
    if (writer == NULL) return NULL;
    writer->event_fd = event_fd;
    writer->mark_fd = mark_fd;
    writer->chain = chain;
    atomic_init(&writer->durable, durable);
    atomic_init(&writer->error, 0);
    pthread_mutex_init(&writer->lock, NULL);
    sem_init(&writer->queued, 0, 0);
    sigset_t all, before; /* Block signals in the new thread: Python's main thread handles them. */
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = pthread_create(&writer->thread, NULL, run, writer);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (error != 0) {
        sem_destroy(&writer->queued);
        pthread_mutex_destroy(&writer->lock);
        free(writer);
        return NULL;
    }
    return writer;
}

int redraft_writer_submit(redraft_writer *writer, int fd, uint64_t offset, uint8_t *batch, size_t length,
                          uint32_t seed, int restart) {
    job *added = malloc(sizeof *added);
    if (added == NULL) return ENOMEM;
    *added = (job){.fd = fd, .restart = restart, .offset = offset, .batch = batch, .length = length, .seed = seed};
    pthread_mutex_lock(&writer->lock);
    const int was_empty = writer->last == NULL;
    assert(was_empty ? writer->first == NULL : writer->last->next == NULL);
    if (was_empty)
        writer->first = added;
    else
        writer->last->next = added;
    writer->last = added;
    pthread_mutex_unlock(&writer->lock);
    /* Post after unlocking, or the thread would wake up only to wait for the lock. */
    if (was_empty) sem_post(&writer->queued);
    return 0;
}

void redraft_writer_mute(redraft_writer *writer) { atomic_store(&writer->is_muted, 1); }

/* Each thread stores its variable before it loads the other's, so a sync is either returned or signalled. */
uint64_t redraft_writer_durable(redraft_writer *writer) {
    atomic_store(&writer->is_muted, 0);
    return atomic_load(&writer->durable);
}

int redraft_writer_error(redraft_writer *writer) { return atomic_load(&writer->error); }

uint64_t redraft_writer_sync_times(redraft_writer *writer, uint64_t *counts) {
    for (int bucket = 0; bucket < REDRAFT_SYNC_BUCKETS; bucket++)
        counts[bucket] = atomic_load(&writer->sync_counts[bucket]);
    return atomic_load(&writer->sync_usec);
}

int redraft_writer_stop(redraft_writer *writer, uint64_t *durable) {
    sem_post(&writer->queued);
    pthread_join(writer->thread, NULL);
    assert(writer->first == NULL && writer->last == NULL);
    int error = atomic_load(&writer->error);
    *durable = atomic_load(&writer->durable);
    sem_destroy(&writer->queued);
    pthread_mutex_destroy(&writer->lock);
    free(writer);
    return error;
}
