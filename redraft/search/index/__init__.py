"""The data structures of one index in memory, which know nothing of replicas or nodes.

Only this package imports numpy, whose BLAS would start a thread for each core as soon as it is loaded.
"""

import os

os.environ.update(OPENBLAS_NUM_THREADS="1", MKL_NUM_THREADS="1", OMP_NUM_THREADS="1")
