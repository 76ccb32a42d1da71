/* The certificate that the syncer shows: one that it makes from the job's secret, or one from files. And the authority
 * whose certificates learners show. Files are read again when they change, since what comes from elsewhere is renewed.
 * It also bounds the time that strangers take with handshakes. */
#include "syncer/server/tls.h"

#include <errno.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <string.h>
#include <sys/stat.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "syncer/server/http_state.h"

#define LOOK_NS (30 * DL_NS_PER_SECOND) /* Between two looks at the files. */

/* A number that changes when one of the files does. Secrets in a cluster are replaced by renaming, so that time and
 * size may stay: the inode does not. */
static uint64_t state_of(const struct sy_server_options *options)
{
    const char *const files[] = {options->tls_cert, options->tls_key, options->tls_ca};
    uint64_t state = 0;
    for (size_t i = 0; i < DL_COUNT_OF(files); i++) {
        struct stat info;
        if (files[i] != NULL && stat(files[i], &info) == 0) {
            state = state * 31 + (uint64_t)info.st_ino + (uint64_t)info.st_mtim.tv_sec * 1000003 +
                    (uint64_t)info.st_mtim.tv_nsec + (uint64_t)info.st_size;
        }
    }
    return state;
}

static enum dl_rc cannot_use(const char *what, const char *file, struct dl_err *err)
{
    char why[200] = "";
    ERR_error_string_n(ERR_get_error(), why, sizeof why);
    ERR_clear_error();
    return dl_err_set(err, DL_EINVAL, "%s %s cannot be used: %s", what, file, why);
}

/* From now on clients need a certificate of the authority that is in the file, and those of the
 * last one are no good. */
static enum dl_rc read_authority(const char *file, SSL_CTX *tls, struct dl_err *err)
{
    X509_STORE *store = X509_STORE_new();
    STACK_OF(X509_NAME) *names = SSL_load_client_CA_file(file);
    if (store == NULL || names == NULL || X509_STORE_load_locations(store, file, NULL) != 1) {
        X509_STORE_free(store);
        sk_X509_NAME_pop_free(names, X509_NAME_free);
        return cannot_use("authority", file, err);
    }
    SSL_CTX_set_cert_store(tls, store); /* Both are the context's now. */
    SSL_CTX_set_client_CA_list(tls, names);
    return DL_OK;
}

static enum dl_rc read_files(const struct sy_server_options *options, SSL_CTX *tls, struct dl_err *err)
{
    if (options->tls_cert != NULL && (SSL_CTX_use_certificate_chain_file(tls, options->tls_cert) != 1 ||
                                      SSL_CTX_use_PrivateKey_file(tls, options->tls_key, SSL_FILETYPE_PEM) != 1 ||
                                      SSL_CTX_check_private_key(tls) != 1)) {
        char files[PATH_MAX];
        snprintf(files, sizeof files, "%s with key %s", options->tls_cert, options->tls_key);
        return cannot_use("certificate", files, err);
    }
    return options->tls_ca != NULL ? read_authority(options->tls_ca, tls, err) : DL_OK;
}

/* Reads the files into a context of their own first: with any that cannot be used those that are in use must stay. */
static enum dl_rc load_files(struct sy_server *server, struct dl_err *err)
{
    const struct sy_server_options *options = server->options;
    uint64_t state = state_of(options);
    SSL_CTX *trial = SSL_CTX_new(TLS_server_method());
    enum dl_rc rc =
        trial != NULL ? read_files(options, trial, err) : dl_err_set(err, DL_ENOMEM, "no memory for a certificate");
    rc = rc == DL_OK ? read_files(options, server->tls->context, err) : rc;
    SSL_CTX_free(trial);
    server->tls->files = state;
    return rc;
}

/* --- handshakes ---------------------------------------------------------------------------------------------------
 *
 * Anybody may begin one, and with the curve or the key that costs most it takes the network thread some milliseconds.
 * So handshakes have half of its time, and those of addresses with many open connections a tenth. When that is used up
 * the next ones are refused before they cost anything, and a learner tries again. */

#define PART 2
#define CROWD_PART 10
#define CROWD 16                        /* Connections of one address that have shown no token yet. */
#define AT_ONCE_NS (200 * DL_NS_PER_MS) /* For learners that come together. */

static int server_index = -1; /* Where a context has its server. The network thread alone makes contexts. */

static bool is_of_crowd(const struct sy_server *server, const SSL *ssl)
{
    struct sockaddr_storage peer = {0};
    socklen_t size = sizeof peer;
    return getpeername(SSL_get_fd(ssl), (struct sockaddr *)&peer, &size) == 0 &&
           dl_conn_limit_from(&server->http->visitors, (struct sockaddr *)&peer) > CROWD;
}

static int on_client_hello(SSL *ssl, int *alert, void *context)
{
    struct sy_server *server = context;
    struct sy_handshakes *all = &server->tls->handshakes;
    all->begun_ns = dl_now_ns();
    all->is_of_crowd = is_of_crowd(server, ssl);
    if (all->paid_ns - all->begun_ns <= PART * AT_ONCE_NS &&
        (!all->is_of_crowd || all->crowd_paid_ns - all->begun_ns <= CROWD_PART * AT_ONCE_NS)) {
        return SSL_CLIENT_HELLO_SUCCESS;
    }
    all->begun_ns = 0;
    server->counters.visitors_closed++;
    *alert = SSL_AD_INTERNAL_ERROR;
    return SSL_CLIENT_HELLO_ERROR;
}

/* OpenSSL has done what it can with what has come. */
static void on_handshake(const SSL *ssl, int where, int value)
{
    (void)value;
    struct sy_server *server = SSL_CTX_get_ex_data(SSL_get_SSL_CTX(ssl), server_index);
    struct sy_handshakes *all = &server->tls->handshakes;
    if ((where & SSL_CB_EXIT) == 0 || all->begun_ns == 0) {
        return;
    }
    int64_t taken_ns = dl_now_ns() - all->begun_ns;
    all->paid_ns = DL_MAX(all->paid_ns, all->begun_ns) + PART * taken_ns;
    if (all->is_of_crowd) {
        all->crowd_paid_ns = DL_MAX(all->crowd_paid_ns, all->begun_ns) + CROWD_PART * taken_ns;
    }
    all->begun_ns = 0;
}

static enum dl_rc bound_handshakes(struct sy_server *server, SSL_CTX *tls, struct dl_err *err)
{
    server_index = server_index < 0 ? SSL_CTX_get_ex_new_index(0, NULL, NULL, NULL, NULL) : server_index;
    if (server_index < 0 || SSL_CTX_set_ex_data(tls, server_index, server) != 1) {
        return dl_err_set(err, DL_ENOMEM, "starting TLS: no memory");
    }
    SSL_CTX_set_client_hello_cb(tls, on_client_hello, server);
    SSL_CTX_set_info_callback(tls, on_handshake);
    return DL_OK;
}

/* --- both --------------------------------------------------------------------------------------------------------- */

enum dl_rc sy_tls_load(struct sy_server *server, struct ssl_ctx_st *tls, struct dl_err *err)
{
    uint8_t seed[DL_SERVER_SEED_BYTES];
    server->tls->context = tls;
    server->tls->look_ns = server->now_ns + LOOK_NS;
    enum dl_rc rc = bound_handshakes(server, tls, err);
    rc = rc == DL_OK ? load_files(server, err) : rc;
    if (rc == DL_OK && server->options->tls_cert == NULL) {
        dl_secret_server_seed(server->options->token, seed);
        rc = dl_server_key_use(tls, seed, err);
        explicit_bzero(seed, sizeof seed);
    }
    return rc;
}

void sy_tls_tick(struct sy_server *server)
{
    struct dl_err err;
    const struct sy_server_options *options = server->options;
    bool has_files = options->tls_cert != NULL || options->tls_ca != NULL;
    if (server->tls->context == NULL || !has_files || server->now_ns < server->tls->look_ns) {
        return;
    }
    server->tls->look_ns = server->now_ns + LOOK_NS;
    if (state_of(options) == server->tls->files) {
        return;
    }
    if (load_files(server, &err) == DL_OK) {
        dl_info("certificate renewed file=%s authority=%s", options->tls_cert != NULL ? options->tls_cert : "-",
                options->tls_ca != NULL ? options->tls_ca : "-");
    } else {
        dl_warn("certificate not renewed, what was read before stays in use error=\"%s\"", err.text);
    }
}
