/* Lets the reads of another extension module fail where they would wait for the disk.
 *
 * The module's calls of pread are redirected as its syncs are (library_syncs.h).  In a thread that has asked for it,
 * they return only what the page cache has, and EAGAIN otherwise.  See redraft/accel/library_reads.py.
 */
#ifndef REDRAFT_LIBRARY_READS_H
#define REDRAFT_LIBRARY_READS_H

#include <stddef.h>

/* cffi: begin */

/* Redirect the reads of the loaded library with this path; return 0 if that is not possible. */
int redraft_redirect_reads(const char *path);

/* The redirected reads of the calling thread do not wait from now on, except to open a file if they may. */
void redraft_refuse_waits(int may_open);

/* They wait again; return whether one was refused. */
int redraft_allow_waits(void);

/* Bring what the last refused read of this thread wanted into the page cache, and begin to read further bytes. */
void redraft_wait_for_refused(size_t ahead);

/* cffi: end */

#endif
