/* A library for LD_PRELOAD that lists what the main thread syncs in the file $LOOP_SYNCS, once that exists. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_noted(long call, int fd) {
    int list = syscall(SYS_gettid) == getpid() ? open(getenv("LOOP_SYNCS"), O_WRONLY | O_APPEND) : -1;
    if (list >= 0) {
        char link[64], path[PATH_MAX];
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        dprintf(list, "%s\n", realpath(link, path) ? path : link);
        close(list);
    }
    return (int)syscall(call, fd);
}

int fsync(int fd) { return sync_noted(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_noted(SYS_fdatasync, fd); }
