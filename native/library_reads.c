/* Non-blocking replacements for another library's pread and open, documented in library_reads.h. */
#define _GNU_SOURCE
#include "library_reads.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include "library_syncs.h"

enum { NO_WAIT = 8 }; /* RWF_NOWAIT, which older C libraries don't define. */

static _Thread_local int refuses_waits, refuses_opens, has_refused, opened_fd;
static _Thread_local struct {
    int fd;
    off_t offset;
    size_t size;
} refused;

static ssize_t redirected_pread(int fd, void *to, size_t size, off_t offset) {
    if (refuses_waits && fd != opened_fd) {
        struct iovec part = {to, size};
        ssize_t done = syscall(SYS_preadv2, fd, &part, 1, offset, 0L, NO_WAIT);
        if (done > 0) return done;
        if (done < 0 && errno == EAGAIN) {
            has_refused = 1;
            refused.fd = fd;
            refused.offset = offset;
            refused.size = size;
            return -1;
        }
        /* Fall back to a blocking read: the file system lacks the flag, the read failed, or it returned 0,
         * which Linux 5.9 and 5.10 may do before the end of the file.
         */
    }
    void *thread = unlock_for_read();
    ssize_t done = pread(fd, to, size, offset);
    lock_again(thread);
    return done;
}

/* Either refuse to open a file, or let all the reads of opening it block.  If only the read of a table's
 * filter failed, RocksDB would carry on without that filter.
 */
static int redirected_open(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    if (!refuses_waits || !refuses_opens) return opened_fd = open(path, flags, mode);
    has_refused = 1;
    errno = EAGAIN;
    return -1;
}

int redraft_redirect_reads(const char *path) {
    redirect_calls(path, "open", (any_call *)redirected_open);
    redirect_calls(path, "open64", (any_call *)redirected_open);
    return redirect_calls(path, "pread", (any_call *)redirected_pread) +
           redirect_calls(path, "pread64", (any_call *)redirected_pread);
}

void redraft_refuse_waits(int may_open) {
    refuses_waits = 1;
    refuses_opens = !may_open;
    has_refused = 0;
    opened_fd = -1;
}

int redraft_allow_waits(void) {
    refuses_waits = 0;
    return has_refused;
}

void redraft_wait_for_refused(size_t ahead) {
    /* The library may have closed the descriptor by now.  Even if it was reused, pread does no harm. */
    if (ahead) posix_fadvise(refused.fd, refused.offset, (off_t)(refused.size + ahead), POSIX_FADV_WILLNEED);
    void *scratch = malloc(refused.size);
    /* Ignore an error here: the library will get it when it retries the read. */
    if (scratch && pread(refused.fd, scratch, refused.size, refused.offset) < 0) errno = 0;
    free(scratch);
}
