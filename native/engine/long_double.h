/* INCRBYFLOAT's arithmetic for short decimals; redraft/commands/long_double.py is the specification. */
#ifndef REDRAFT_LONG_DOUBLE_H
#define REDRAFT_LONG_DOUBLE_H

#include "bytes.h"

/* Local */ enum { SUM_BYTES_MAX = 48 };

/* Add two decimals and write the sum to `room`.  Return false for numbers that are left to Python. */
bool add_decimals(slice left, slice right, char room[SUM_BYTES_MAX], slice *sum);

#endif
