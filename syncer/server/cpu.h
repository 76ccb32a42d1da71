/* Measures whether the syncer gets the CPU time that it needs, and tells the core. */
#ifndef DL_SYNCER_SERVER_CPU_H
#define DL_SYNCER_SERVER_CPU_H

#include "syncer/server/process.h"

void sy_cpu_tick(struct sy_server *server); /* Call on the network thread, at least every second. */

#endif
