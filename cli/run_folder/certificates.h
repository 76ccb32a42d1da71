/* op_certificates: the file by which tools from outside check the syncers of a run that speaks TLS: tls/ca.pem.
 *
 * The run's own processes need no certificates: they know the syncers by their tokens (common/auth/credential.h). File
 * I/O; one thread. Layer cli. */
#ifndef OP_LOCAL_CERTIFICATES_H
#define OP_LOCAL_CERTIFICATES_H

#include <stdbool.h>

#include "cli/run_folder/rundir.h"

/* Writes the certificate that the run's syncers show. DL_EIO, DL_EFULL, DL_EDENIED: the file cannot be written;
 * DL_ENOMEM: OpenSSL has failed. */
DL_MUST_CHECK enum dl_rc op_certificates_make(const struct op_rundir *dir, struct dl_err *err);

/* Whether the run speaks TLS. `ca` gets the certificate's path, else "". */
bool op_certificates_there(const struct op_rundir *dir, char ca[OP_PATH_MAX]);

#endif
