/* Releases the interpreter's lock while another extension module waits in fsync or fdatasync.
 *
 * The module's calls of these two are redirected through its global offset table.  They do what they did before; in a
 * thread that has asked for it, other threads run Python meanwhile.  See redraft/accel/library_syncs.py.
 * In such a thread the module also can't drop what it has written from the page cache.
 *
 * Its writes are redirected too, so that RocksDB's compaction threads keep to a rate.
 */
#ifndef REDRAFT_LIBRARY_SYNCS_H
#define REDRAFT_LIBRARY_SYNCS_H

#include <stdint.h>

/* cffi: begin */

/* Redirect the syncs of the loaded library with this path, if it is a 64-bit ELF file. */
void redraft_redirect_syncs(const char *path);

/* Whether the redirected syncs of the calling thread release the lock from now on, and its reads. */
void redraft_unlock_in_syncs(int in_syncs, int in_reads);

/* Limit the writes of RocksDB's compaction threads; return the bytes that they wrote since the last call. */
uint64_t redraft_pace_compactions(double bytes_per_s);

/* Suspend that limit for some time. */
void redraft_hurry_compactions(int seconds);

/* cffi: end */

typedef void any_call(void);
/* Let a loaded library call `call` in place of the function with a name; return in how many places. */
int redirect_calls(const char *path, const char *name, any_call *call);

/* Release the lock before a read if the thread has asked for that.  `lock_again` takes the result, and keeps errno. */
void *unlock_for_read(void);
void lock_again(void *thread);

#endif
