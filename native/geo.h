/* Positions of many geohashes, and their distances from the center of a search.
 *
 * Interface: redraft/accel/geohash.py.  Twin: tests/accel/test_geohash.py.
 */
#ifndef REDRAFT_GEO_H
#define REDRAFT_GEO_H

#include <stddef.h>

/* cffi: begin */

/* A circle with a radius, or a box with a width and a height, in meters. */
typedef struct {
    double longitude, latitude, radius, width, height;
} redraft_shape;

/* Replace each of `count` scores by the distance of its position from the center, -1 if it is outside the shape. */
void redraft_geo_distances(const redraft_shape *shape, double *scores, size_t count);

/* Replace each score by its longitude, and store its latitude. */
void redraft_geo_positions(double *scores, double *latitudes, size_t count);

/* cffi: end */

#endif
