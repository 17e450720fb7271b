/* Releases the GIL while another extension module waits in fsync or fdatasync.
 *
 * Both calls are redirected through the module's global offset table and behave as before, except that a
 * thread that has opted in releases the GIL during them.  In such a thread, the module's advice to drop
 * written data from the page cache is also ignored.  See redraft/accel/library_syncs.py.
 *
 * The module's writes are redirected too, to limit the rate of RocksDB's compaction threads.
 */
#ifndef REDRAFT_LIBRARY_SYNCS_H
#define REDRAFT_LIBRARY_SYNCS_H

#include <stdint.h>

/* cffi: begin */

/* Redirect the syncs of the loaded library with this path, if it is a 64-bit ELF file. */
void redraft_redirect_syncs(const char *path);

/* Set whether the calling thread releases the GIL during redirected syncs, and during redirected reads. */
void redraft_unlock_in_syncs(int in_syncs, int in_reads);

/* Limit the writes of RocksDB's compaction threads; return the bytes that they wrote since the last call. */
uint64_t redraft_pace_compactions(double bytes_per_s);

/* Suspend the compaction rate limit for the given number of seconds. */
void redraft_hurry_compactions(int seconds);

/* cffi: end */

typedef void any_call(void);
/* Make a loaded library use `call` instead of the named function.  Return the number of relocations patched. */
int redirect_calls(const char *path, const char *name, any_call *call);

/* Release the GIL for a read if this thread has opted in.  Pass the result to `lock_again`, which preserves
 * errno.
 */
void *unlock_for_read(void);
void lock_again(void *thread);

#endif
