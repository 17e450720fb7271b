/* The log's writer thread: it takes batches in order, seals and writes them, syncs, and signals an eventfd.
 *
 * It is a native thread so that a write waits for the interpreter's lock neither when it starts nor when it ends.
 * All batches queued during an fdatasync are written before the next one (group commit).  After the first failure
 * nothing is written any more.  Specification: redraft/accel/writer.py.
 */
#ifndef REDRAFT_WRITER_H
#define REDRAFT_WRITER_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

typedef struct redraft_writer redraft_writer;

/* Start the thread after the last durable batch, of which it gets sequence and chain; NULL if that fails. */
redraft_writer *redraft_writer_start(int event_fd, uint64_t durable, uint32_t chain);

/* Queue a batch for `offset` of `fd`; with `restart` it is the first of a segment, where a new chain starts.
 * `batch` belongs to the writer until its sequence is durable, or the writer has failed and was stopped.
 * Returns 0, or ENOMEM. */
int redraft_writer_submit(redraft_writer *writer, int fd, uint64_t offset, uint8_t *batch, size_t length,
                          uint32_t seed, int restart);

/* The last sequence that is durable; the errno of the failure that stopped the writer, or 0. */
uint64_t redraft_writer_durable(redraft_writer *writer);
int redraft_writer_error(redraft_writer *writer);

/* Store how many syncs took less than 2^n microseconds (redraft/base/histogram.py); return the sum of their times. */
#define REDRAFT_SYNC_BUCKETS 26
uint64_t redraft_writer_sync_times(redraft_writer *writer, uint64_t *counts);

/* Write all queued batches, end the thread and free it; return the error and store the durable sequence. */
int redraft_writer_stop(redraft_writer *writer, uint64_t *durable);

/* cffi: end */

#endif
