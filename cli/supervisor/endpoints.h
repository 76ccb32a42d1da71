/* Where the run's syncers listen, and whether they use TLS. */
#ifndef OP_LOCAL_ENDPOINTS_H
#define OP_LOCAL_ENDPOINTS_H

#include "cli/supervisor/context.h"

#define OP_ENDPOINTS_BYTES_MAX (DL_SPEC_SHARDS_MAX * 72)

struct op_local_endpoints {
    char addresses[DL_SPEC_SHARDS_MAX][64]; /* "127.0.0.1:4711"; "" until known. */
    char ca[OP_PATH_MAX];                   /* Authority of the run's certificates (op_certificates); "": no TLS. */
};

/* Finds the run's certificates, or creates them for --tls. */
DL_MUST_CHECK enum dl_rc op_endpoints_secure(struct op_supervisor *s, struct dl_err *err);
bool op_endpoints_read_port(struct op_supervisor *s, uint32_t shard); /* False: the syncer does not listen yet. */
bool op_endpoints_are_known(const struct op_supervisor *s);
void op_endpoints_text(const struct op_supervisor *s, char out[OP_ENDPOINTS_BYTES_MAX]); /* For DILOCO_ENDPOINTS. */

#endif
