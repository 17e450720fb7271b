/* Releases the interpreter's lock while another extension module waits in fsync or fdatasync.
 *
 * The module's calls of these two are redirected through its global offset table.  They do what they did before; in a
 * thread that has asked for it, other threads run Python meanwhile.  See redraft/accel/library_syncs.py.
 * In such a thread the module also can't drop what it has written from the page cache.
 */
#ifndef REDRAFT_LIBRARY_SYNCS_H
#define REDRAFT_LIBRARY_SYNCS_H

/* cffi: begin */

/* Redirect the syncs of the loaded library with this path, if it is a 64-bit ELF file. */
void redraft_redirect_syncs(const char *path);

/* Whether the redirected syncs of the calling thread release the lock from now on. */
void redraft_unlock_in_syncs(int unlocks);

/* cffi: end */

typedef void any_call(void);
/* Let a loaded library call `call` in place of the function with a name; return in how many places. */
int redirect_calls(const char *path, const char *name, any_call *call);

#endif
