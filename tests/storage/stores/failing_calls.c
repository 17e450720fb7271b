/* Preloaded: calls fail with the error numbers that `fail_calls` has set. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static _Atomic int write_error, link_error;
static char part[32];

/* Writes fail if the file's path contains `name`. */
void fail_calls(const char *name, int of_writes, int of_links) {
    snprintf(part, sizeof part, "%s", name);
    write_error = of_writes;
    link_error = of_links;
}

ssize_t write(int fd, const void *data, size_t size) {
    char entry[32], path[4096] = "";
    int error = write_error;
    snprintf(entry, sizeof entry, "/proc/self/fd/%d", fd);
    if (!error || readlink(entry, path, sizeof path - 1) < 0 || !strstr(path, part))
        return syscall(SYS_write, fd, data, size);
    errno = error;
    return -1;
}

int link(const char *from, const char *to) {
    if (!link_error) return linkat(AT_FDCWD, from, AT_FDCWD, to, 0);
    errno = link_error;
    return -1;
}
