/* The keepalive thread tells peers that this node is alive while its main thread is busy.
 *
 * One long command can keep the main thread from answering heartbeats.  If that thread has not checked in for
 * a while but is still using the CPU, this one sends a small message on each connection.  It never needs the
 * GIL.
 * Interface: redraft/accel/keepalive.py.
 */
#ifndef REDRAFT_KEEPALIVE_H
#define REDRAFT_KEEPALIVE_H

#include <stdint.h>

/* cffi: begin */

typedef struct redraft_keepalive redraft_keepalive;

/* Set by the main thread while it is inside Lua. */
extern volatile int redraft_keepalive_in_script[1];

/* Start a keepalive thread that watches the calling thread.  Return NULL on failure. */
redraft_keepalive *redraft_keepalive_start(void);

/* Report that the watched thread is responsive, and set the message to send once it becomes busy. */
void redraft_keepalive_check_in(redraft_keepalive *keepalive, uint64_t message);

/* Register a non-blocking socket.  `key` is a 32-byte signing key, or NULL.  Return 0 or ENOSPC. */
int redraft_keepalive_add(redraft_keepalive *keepalive, int fd, const uint8_t *key);

/* Stop sending on a socket.  The caller may close it once this function returns. */
void redraft_keepalive_remove(redraft_keepalive *keepalive, int fd);

/* Stop the keepalive thread and free its state. */
void redraft_keepalive_stop(redraft_keepalive *keepalive);

/* cffi: end */

#endif
