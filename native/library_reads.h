/* Makes another extension module's reads fail instead of waiting for the disk.
 *
 * The module's pread calls are redirected in the same way as its syncs (library_syncs.h).  In a thread that
 * has opted in, they return only data in the page cache, and fail with EAGAIN otherwise.  See
 * redraft/accel/library_reads.py.
 */
#ifndef REDRAFT_LIBRARY_READS_H
#define REDRAFT_LIBRARY_READS_H

#include <stddef.h>

/* cffi: begin */

/* Redirect the reads of the loaded library with this path; return 0 if that is not possible. */
int redraft_redirect_reads(const char *path);

/* Make this thread's redirected reads non-blocking.  With `may_open`, opening a file may still block. */
void redraft_refuse_waits(int may_open);

/* Let this thread's redirected reads block again, and return whether any was refused. */
int redraft_allow_waits(void);

/* Load the range of this thread's last refused read into the page cache, and read ahead by `ahead` bytes. */
void redraft_wait_for_refused(size_t ahead);

/* cffi: end */

#endif
