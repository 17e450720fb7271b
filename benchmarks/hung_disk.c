/* A library for LD_PRELOAD that makes syncs, writes or reads of files hang.
 *
 * Each kind hangs while the directory $HUNG_DISK has a file named "syncs", "writes" or "reads".
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

static void wait_while_hung(const char *kind, int fd) {
    struct stat file;
    if (fstat(fd, &file) || !file.st_size) return; /* The files of /proc have no size, and no disk. */
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("HUNG_DISK"), kind);
    while (!access(path, F_OK)) usleep(50000);
}

#define HANGING(kind, type, name, parameters, arguments)               \
    type name parameters {                                             \
        static type(*next) parameters;                                 \
        if (!next) next = (type(*) parameters)dlsym(RTLD_NEXT, #name); \
        wait_while_hung(kind, fd);                                     \
        return next arguments;                                         \
    }

HANGING("syncs", int, fsync, (int fd), (fd))
HANGING("syncs", int, fdatasync, (int fd), (fd))
HANGING("writes", ssize_t, pwrite, (int fd, const void *data, size_t size, off_t at), (fd, data, size, at))
HANGING("writes", ssize_t, pwrite64, (int fd, const void *data, size_t size, off64_t at), (fd, data, size, at))
HANGING("reads", ssize_t, pread, (int fd, void *data, size_t size, off_t at), (fd, data, size, at))
HANGING("reads", ssize_t, pread64, (int fd, void *data, size_t size, off64_t at), (fd, data, size, at))
