/* The version of all programs and of the chart.
 *
 * Pure. Layer common. */
#ifndef DL_COMMON_VERSION_H
#define DL_COMMON_VERSION_H

#define DL_VERSION "0.9.0"
#define DL_VERSION_OLDEST_PEER "0.8.0" /* The previous release, which may run beside this one (common/wire/peer.h). */

#endif
