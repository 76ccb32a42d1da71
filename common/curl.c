/* Sets up libcurl requests (see curl.h). */
#include "common/curl.h"

#include <pthread.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/auth/credential.h"
#include "common/auth/system_ca.h"

#define CA_FILES_MAX 64 /* A process sees a new set of CAs only when a cluster rotates its own. */

static size_t on_body(char *bytes, size_t size, size_t count, void *context)
{
    struct dl_buf *body = context;
    if (body != NULL) {
        dl_buf_append(body, bytes, size * count);
    }
    return body != NULL && body->failed ? 0 : size * count;
}

/* libcurl's own sockets survive exec. The watchdog of a learner that inherits one takes its traffic for activity. */
static curl_socket_t open_socket(void *context, curlsocktype purpose, struct curl_sockaddr *address)
{
    (void)context;
    (void)purpose;
    return socket(address->family, address->socktype | SOCK_CLOEXEC, address->protocol);
}

bool dl_curl_set_token(CURL *easy, const char *token)
{
    return curl_easy_setopt(easy, CURLOPT_HTTPAUTH, CURLAUTH_BEARER) == CURLE_OK &&
           curl_easy_setopt(easy, CURLOPT_XOAUTH2_BEARER, token) == CURLE_OK;
}

static bool allow_only_http(CURL *easy)
{
#if CURL_AT_LEAST_VERSION(7, 85, 0)
    return curl_easy_setopt(easy, CURLOPT_PROTOCOLS_STR, "http,https") == CURLE_OK;
#else
    return curl_easy_setopt(easy, CURLOPT_PROTOCOLS, (long)(CURLPROTO_HTTP | CURLPROTO_HTTPS)) == CURLE_OK;
#endif
}

/* Returns a file in memory that holds `pem`, or -1. It stays open, because libcurl reads it for each new connection. */
static int ca_file(const char *pem)
{
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    static struct {
        char *pem;
        int fd;
    } files[CA_FILES_MAX];
    size_t i = 0;
    pthread_mutex_lock(&lock);
    while (i < CA_FILES_MAX && files[i].pem != NULL && strcmp(files[i].pem, pem) != 0) {
        i++;
    }
    if (i < CA_FILES_MAX && files[i].pem == NULL && (files[i].fd = memfd_create("diloco-ca", MFD_CLOEXEC)) >= 0) {
        files[i].pem = write(files[i].fd, pem, strlen(pem)) == (ssize_t)strlen(pem) ? strdup(pem) : NULL;
        if (files[i].pem == NULL) {
            close(files[i].fd);
        }
    }
    int fd = i < CA_FILES_MAX && files[i].pem != NULL ? files[i].fd : -1;
    pthread_mutex_unlock(&lock);
    return fd;
}

bool dl_curl_set_ca(CURL *easy, const char *pem)
{
#if CURL_AT_LEAST_VERSION(7, 77, 0)
    struct curl_blob blob = {(void *)pem, strlen(pem), CURL_BLOB_COPY};
    CURLcode code = curl_easy_setopt(easy, CURLOPT_CAINFO_BLOB, &blob);
    if (code != CURLE_NOT_BUILT_IN) { /* Not every TLS backend takes CAs from memory. */
        return code == CURLE_OK;
    }
#endif
    char path[32];
    int fd = ca_file(pem);
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    return fd >= 0 && curl_easy_setopt(easy, CURLOPT_CAINFO, path) == CURLE_OK;
}

CURL *dl_curl_new(const struct dl_curl_options *options)
{
    const char *bundle = dl_system_ca_file(); /* libcurl's default is that of the machine where it was built. */
    CURL *easy = curl_easy_init();
    if (easy != NULL && curl_easy_setopt(easy, CURLOPT_NOSIGNAL, 1L) == CURLE_OK && allow_only_http(easy) &&
        curl_easy_setopt(easy, CURLOPT_URL, options->url) == CURLE_OK &&
        curl_easy_setopt(easy, CURLOPT_TIMEOUT_MS, options->timeout_ms) == CURLE_OK &&
        curl_easy_setopt(easy, CURLOPT_PROXY, options->uses_proxy ? NULL : "") == CURLE_OK &&
        curl_easy_setopt(easy, CURLOPT_OPENSOCKETFUNCTION, open_socket) == CURLE_OK &&
        curl_easy_setopt(easy, CURLOPT_WRITEFUNCTION, on_body) == CURLE_OK &&
        curl_easy_setopt(easy, CURLOPT_WRITEDATA, options->body) == CURLE_OK &&
        curl_easy_setopt(easy, CURLOPT_ERRORBUFFER, options->error) == CURLE_OK &&
        (bundle == NULL || curl_easy_setopt(easy, CURLOPT_CAINFO, bundle) == CURLE_OK) &&
        (!options->is_post || curl_easy_setopt(easy, CURLOPT_POSTFIELDS, "") == CURLE_OK) &&
        (options->token == NULL || dl_curl_set_token(easy, options->token))) {
        return easy;
    }
    curl_easy_cleanup(easy);
    return NULL;
}

bool dl_curl_trust(CURL *easy, const char *token)
{
    struct dl_err err;
    char fingerprint[DL_FINGERPRINT_BYTES], key[DL_PINNED_KEY_BYTES];
    if (dl_credential_server(token, fingerprint, &err) != DL_OK) {
        return false;
    }
    dl_server_key_pin(fingerprint, key);
    return curl_easy_setopt(easy, CURLOPT_PINNEDPUBLICKEY, key) == CURLE_OK &&
           curl_easy_setopt(easy, CURLOPT_SSL_VERIFYPEER, 0L) == CURLE_OK &&
           curl_easy_setopt(easy, CURLOPT_SSL_VERIFYHOST, 0L) == CURLE_OK;
}

enum dl_rc dl_curl_perform(struct dl_curl_options options, const char *ca, long *status, struct dl_err *err)
{
    char why[CURL_ERROR_SIZE] = "";
    options.error = why;
    CURL *easy = dl_curl_new(&options);
    if (easy == NULL || (ca != NULL && curl_easy_setopt(easy, CURLOPT_CAINFO, ca) != CURLE_OK)) {
        curl_easy_cleanup(easy);
        return dl_err_set(err, DL_ENOMEM, "no memory for a request");
    }
    CURLcode code = curl_easy_perform(easy);
    curl_easy_getinfo(easy, CURLINFO_RESPONSE_CODE, status);
    curl_easy_cleanup(easy);
    return code == CURLE_OK ? DL_OK : dl_err_set(err, DL_ENET, "%s", why[0] != 0 ? why : curl_easy_strerror(code));
}
