/* The keepalive thread: it tells the peers that this node is alive while its main thread is busy.
 *
 * One long command keeps the main thread from answering heartbeats.  So when it has not checked in for a while, but
 * uses the processor, this thread sends a small message on each connection.  It never needs the interpreter.
 * Specification: redraft/accel/keepalive.py.
 */
#ifndef REDRAFT_KEEPALIVE_H
#define REDRAFT_KEEPALIVE_H

#include <stdint.h>

/* cffi: begin */

typedef struct redraft_keepalive redraft_keepalive;

/* Set by the main thread while it is inside Lua. */
extern volatile int redraft_keepalive_in_script[1];

/* Start the thread; the calling thread is the one that is watched.  NULL if that fails. */
redraft_keepalive *redraft_keepalive_start(void);

/* The watched thread is not busy now; `message` is what to send when it is. */
void redraft_keepalive_check_in(redraft_keepalive *keepalive, uint64_t message);

/* Send on this non-blocking socket from now on; returns 0, or ENOSPC.  `key`: 32 bytes to sign with, or NULL. */
int redraft_keepalive_add(redraft_keepalive *keepalive, int fd, const uint8_t *key);

/* Send nothing more on this socket; when it returns, the socket may be closed. */
void redraft_keepalive_remove(redraft_keepalive *keepalive, int fd);

/* End the thread and free it. */
void redraft_keepalive_stop(redraft_keepalive *keepalive);

/* cffi: end */

#endif
