/* Compiles the scanner and the glob matcher into this module, since extension modules can't link to each
 * other.
 */
#include "../glob.c"
#include "../scan.c"
