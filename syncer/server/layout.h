/* The job's tensors and their fragments. */
#ifndef SY_SERVER_LAYOUT_H
#define SY_SERVER_LAYOUT_H

#include "syncer/server/incoming.h"
#include "syncer/server/process.h"

/* Makes the layout from a tensor table. DL_EPROTO: it is no tensor table. */
DL_MUST_CHECK enum dl_rc sy_server_build_layout(const struct sy_server *server, const uint8_t *tensors, size_t bytes,
                                                uint32_t fragments_min, struct dl_layout **out, struct dl_err *err);
/* Uses `layout` from now on, and owns it. */
DL_MUST_CHECK enum dl_rc sy_server_use_layout(struct sy_server *server, struct dl_layout *layout, struct dl_err *err);
/* DL_ENOMEM: this shard of the layout cannot fit into the memory that the machine and the cgroup leave. */
DL_MUST_CHECK enum dl_rc sy_server_check_memory(const struct sy_server *server, const struct dl_layout *layout,
                                                struct dl_err *err);
/* Whether a learner's first state of a fragment may be the job's. A warning says why not. */
bool sy_server_may_begin_with(const struct sy_server *server, const struct sy_incoming *push);

#endif
