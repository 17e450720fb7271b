/* The log's writer thread checksums and writes batches in order, syncs them, and signals an eventfd.
 *
 * It is a native thread so that a write never waits for the GIL, either to start or to finish.  All batches
 * queued during one fdatasync share the next (group commit).  Nothing is written after the first failure.
 * Interface: redraft/accel/writer.py.
 */
#ifndef REDRAFT_WRITER_H
#define REDRAFT_WRITER_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

typedef struct redraft_writer redraft_writer;

/* Start the writer, given the last durable batch's sequence number and checksum.  Return NULL on failure.
 * `mark_fd` is the file that records how far the log is durable, or -1.
 */
redraft_writer *redraft_writer_start(int event_fd, int mark_fd, uint64_t durable, uint32_t chain);

/* Queue a batch to be written at `offset` of `fd`, and return 0 or ENOMEM.  `restart` marks a segment's first
 * batch, which starts a new checksum chain.  The writer owns `batch` until it is durable, or until the writer
 * has failed and been stopped.
 */
int redraft_writer_submit(redraft_writer *writer, int fd, uint64_t offset, uint8_t *batch, size_t length,
                          uint32_t seed, int restart);

/* Signal only failures, until the next call of redraft_writer_durable. */
void redraft_writer_mute(redraft_writer *writer);

/* These return the last durable sequence number, and the errno that stopped the writer or 0. */
uint64_t redraft_writer_durable(redraft_writer *writer);
int redraft_writer_error(redraft_writer *writer);

/* Copy the histogram of sync times (redraft/base/histogram.py), and return their sum in microseconds. */
#define REDRAFT_SYNC_BUCKETS 26
uint64_t redraft_writer_sync_times(redraft_writer *writer, uint64_t *counts);

/* Write all queued batches, then stop and free the writer.  Set `durable`, and return the errno or 0. */
int redraft_writer_stop(redraft_writer *writer, uint64_t *durable);

/* cffi: end */

#endif
