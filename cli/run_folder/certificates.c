/* Writes the certificate of a run's syncers to its folder (`diloco run --tls`). */
#include "cli/run_folder/certificates.h"

#include <errno.h>
#include <string.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/file.h"

#define FILE_NAME "tls/ca.pem"

enum dl_rc op_certificates_make(const struct op_rundir *dir, struct dl_err *err)
{
    char path[OP_PATH_MAX], secret[DL_SECRET_BYTES_MAX];
    uint8_t seed[DL_SERVER_SEED_BYTES];
    DL_AUTO_FREE char *certificate = NULL;
    op_rundir_path(dir, "tls", path);
    if (dl_make_folders(path, 0777) != 0) {
        return dl_err_errno(err, errno == EACCES ? DL_EDENIED : DL_EIO, errno, "make the folder %s", path);
    }
    enum dl_rc rc = op_rundir_read_token(dir, secret, err);
    if (rc != DL_OK) {
        return rc;
    }
    dl_secret_server_seed(secret, seed);
    rc = dl_server_key_certificate(seed, &certificate, err);
    explicit_bzero(secret, sizeof secret);
    explicit_bzero(seed, sizeof seed);
    return rc == DL_OK ? op_rundir_write(dir, FILE_NAME, certificate, 0666, err) : rc;
}

bool op_certificates_there(const struct op_rundir *dir, char ca[OP_PATH_MAX])
{
    op_rundir_path(dir, FILE_NAME, ca);
    if (access(ca, R_OK) != 0) {
        ca[0] = 0;
        return false;
    }
    return true;
}
