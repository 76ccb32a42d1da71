/* Asks the syncers for their status and sends them commands, without holding up the supervisor. */
#include "operator/poller/poller.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/curl.h"
#include "common/mem.h"
#include "common/relay_offer.h"
#include "operator/reconcile/poll.h"

#define INTERVAL_DEFAULT_NS INT64_C(250000000)
#define COMMAND_INTERVAL_NS INT64_C(200000000) /* Between two tries. */
#define REMOTE_TIMEOUT_MS 15000L
#define PAGE_BYTES 128
#define QUERY_BYTES (PAGE_BYTES + 2 * (sizeof DL_RELAY_FAILED_ARGUMENT + DL_RELAY_OFFER_BYTES))
#define PROXY_BYTES_MAX 4096

struct command { /* A POST to a shard. */
    CURL *easy;
    char name[48]; /* "": none wanted. */
    bool is_busy, is_accepted;
    int64_t next_ns;
};

struct shard {
    CURL *easy;
    struct command command;
    char base[480]; /* "" until the address is known. */
    bool is_busy;
    int64_t next_ns;
    struct dl_buf body;
    bool is_refused;
    long http_status;
    bool trusts_ca; /* A remote job is verified by a CA, and not by its pinned key. */
    char error[CURL_ERROR_SIZE];
};

struct op_poller {
    CURLM *multi;
    uint32_t shard_count;
    const char *scheme; /* For addresses without one. */
    int64_t interval_ns;
    struct shard *shards;
    struct op_poll *poll;
    char page[PAGE_BYTES];
    char own_host[DL_RELAY_OFFER_BYTES], own_relay[DL_RELAY_OFFER_BYTES], site_relay[DL_RELAY_OFFER_BYTES];
    char failed_relay[DL_RELAY_OFFER_BYTES];
    char site_token[DL_SECRET_BYTES_MAX]; /* Empty unless the job is remote. */
};

static CURL *new_request(struct shard *shard, struct dl_curl_options options)
{
    options.timeout_ms = OP_POLLER_TIMEOUT_MS;
    CURL *easy = dl_curl_new(&options);
    if (easy != NULL) { /* Neither option allocates. */
        curl_easy_setopt(easy, CURLOPT_PRIVATE, shard);
        curl_easy_setopt(easy, CURLOPT_FAILONERROR, 1L);
    }
    return easy;
}

static bool prepare(struct shard *shard)
{
    dl_buf_init(&shard->body, DL_JSON_BYTES_MAX);
    shard->easy = new_request(shard, (struct dl_curl_options){.body = &shard->body, .error = shard->error});
    shard->command.easy = new_request(shard, (struct dl_curl_options){.is_post = true});
    return shard->easy != NULL && shard->command.easy != NULL;
}

enum dl_rc op_poller_new(uint32_t shards, struct op_poller **out, struct dl_err *err)
{
    struct op_poller *poller = calloc(1, sizeof *poller);
    if (poller != NULL) {
        poller->shards = calloc(shards, sizeof *poller->shards);
        poller->poll = op_poll_new(shards);
        poller->multi = curl_multi_init();
        poller->interval_ns = INTERVAL_DEFAULT_NS;
        poller->scheme = "http://";
    }
    bool is_ready = poller != NULL && poller->shards != NULL && poller->poll != NULL && poller->multi != NULL;
    for (uint32_t i = 0; is_ready && i < shards; i++) {
        poller->shard_count = i + 1;
        is_ready = prepare(&poller->shards[i]);
    }
    if (!is_ready) {
        op_poller_free(poller);
        return dl_err_set(err, DL_ENOMEM, "no memory to poll %u syncers", shards);
    }
    op_poller_set_page(poller, "status");
    *out = poller;
    return DL_OK;
}

void op_poller_free(struct op_poller *poller)
{
    if (poller == NULL) {
        return;
    }
    for (uint32_t i = 0; i < poller->shard_count; i++) {
        struct shard *shard = &poller->shards[i];
        if (shard->is_busy) {
            curl_multi_remove_handle(poller->multi, shard->easy);
        }
        if (shard->command.is_busy) {
            curl_multi_remove_handle(poller->multi, shard->command.easy);
        }
        curl_easy_cleanup(shard->easy);
        curl_easy_cleanup(shard->command.easy);
        dl_buf_release(&shard->body);
    }
    free(poller->shards);
    op_poll_free(poller->poll);
    if (poller->multi != NULL) {
        curl_multi_cleanup(poller->multi);
    }
    free(poller);
}

static void forget_command(struct op_poller *poller, struct shard *shard)
{
    if (shard->command.is_busy) {
        curl_multi_remove_handle(poller->multi, shard->command.easy);
    }
    shard->command.is_busy = shard->command.is_accepted = false;
    shard->command.name[0] = 0;
    shard->command.next_ns = 0;
}

enum dl_rc op_poller_set_ca(struct op_poller *poller, const char *ca, struct dl_err *err)
{
    bool is_set = true;
    for (uint32_t i = 0; is_set && i < poller->shard_count; i++) {
        const struct shard *shard = &poller->shards[i];
        is_set = curl_easy_setopt(shard->easy, CURLOPT_CAINFO, ca) == CURLE_OK &&
                 curl_easy_setopt(shard->command.easy, CURLOPT_CAINFO, ca) == CURLE_OK;
    }
    poller->scheme = "https://";
    return is_set ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the path of %s", ca);
}

enum dl_rc op_poller_set_address(struct op_poller *poller, uint32_t index, const char *address, struct dl_err *err)
{
    struct shard *shard = &poller->shards[index];
    if (shard->is_busy) {
        curl_multi_remove_handle(poller->multi, shard->easy);
        shard->is_busy = false;
    }
    forget_command(poller, shard);
    shard->base[0] = 0;
    shard->next_ns = 0;
    if (address == NULL || address[0] == 0) {
        return DL_OK;
    }
    bool is_url = strstr(address, "://") != NULL;
    size_t length = strlen(address);
    while (length > 0 && address[length - 1] == '/') {
        length--;
    }
    int needed =
        snprintf(shard->base, sizeof shard->base, "%s%.*s", is_url ? "" : poller->scheme, (int)length, address);
    if (needed < 0 || (size_t)needed >= sizeof shard->base) {
        shard->base[0] = 0;
        return dl_err_set(err, DL_EINVAL, "the address '%.80s' is too long or not one", address);
    }
    return DL_OK;
}

enum dl_rc op_poller_identify(struct op_poller *poller, const char *token, struct dl_err *err)
{
    bool is_set = true;
    for (uint32_t i = 0; is_set && i < poller->shard_count; i++) {
        is_set = dl_curl_set_token(poller->shards[i].easy, token) && dl_curl_trust(poller->shards[i].easy, token);
    }
    return is_set ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the job's token");
}

/* libcurl would take the rest of a password with a literal @ for the proxy's name. Learners accept it, so escape it. */
static bool use_proxy(CURL *easy)
{
    static const char *const names[] = {"https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"};
    const char *proxy = NULL;
    for (size_t i = 0; i < DL_COUNT_OF(names) && (proxy == NULL || proxy[0] == 0); i++) {
        proxy = getenv(names[i]);
    }
    struct dl_buf escaped;
    dl_buf_init(&escaped, PROXY_BYTES_MAX);
    for (const char *at = proxy; at != NULL && *at != 0; at++) {
        bool is_in_login = *at == '@' && strchr(at + 1, '@') != NULL;
        dl_buf_append(&escaped, is_in_login ? "%40" : at, is_in_login ? strlen("%40") : 1);
    }
    bool is_set = !escaped.failed && curl_easy_setopt(easy, CURLOPT_PROXY, escaped.data) == CURLE_OK;
    dl_buf_release(&escaped);
    return is_set;
}

static bool prepare_remote(CURL *easy, const struct dl_invitation *invitation)
{
    bool is_loopback = strstr(invitation->url, "//127.") != NULL || strstr(invitation->url, "//localhost:") != NULL;
    return curl_easy_setopt(easy, CURLOPT_TIMEOUT_MS, REMOTE_TIMEOUT_MS) == CURLE_OK &&
           curl_easy_setopt(easy, CURLOPT_FAILONERROR, 0L) == CURLE_OK &&
           (is_loopback ? curl_easy_setopt(easy, CURLOPT_PROXY, "") == CURLE_OK : use_proxy(easy)) &&
           (invitation->ca == NULL || dl_curl_set_ca(easy, invitation->ca));
}

enum dl_rc op_poller_new_remote(const struct dl_invitation *invitation, struct op_poller **out, struct dl_err *err)
{
    struct op_poller *poller = NULL;
    enum dl_rc rc = op_poller_new(invitation->shards, &poller, err);
    rc = rc == DL_OK ? op_poller_identify(poller, invitation->token, err) : rc;
    for (uint32_t i = 0; rc == DL_OK && i < invitation->shards; i++) {
        char address[DL_INVITATION_URL_MAX + 32];
        snprintf(address, sizeof address, "%s/shards/%u", invitation->url, i);
        rc = prepare_remote(poller->shards[i].easy, invitation)
                 ? op_poller_set_address(poller, i, address, err)
                 : dl_err_set(err, DL_ENOMEM, "no memory to poll %s", address);
    }
    if (rc != DL_OK) {
        op_poller_free(poller);
        return rc;
    }
    memcpy(poller->site_token, invitation->token, sizeof poller->site_token);
    *out = poller;
    return DL_OK;
}

void op_poller_set_page(struct op_poller *poller, const char *page)
{
    snprintf(poller->page, sizeof poller->page, "%s", page);
}

enum dl_rc op_poller_set_token(struct op_poller *poller, const char *token, struct dl_err *err)
{
    bool is_set = true;
    for (uint32_t i = 0; is_set && i < poller->shard_count; i++) {
        is_set = dl_curl_set_token(poller->shards[i].command.easy, token);
    }
    return is_set ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the job's token");
}

bool op_poller_command(struct op_poller *poller, uint32_t index, const char *name, int64_t now_ns)
{
    struct shard *shard = &poller->shards[index];
    struct command *command = &shard->command;
    if (strcmp(command->name, name) != 0) {
        forget_command(poller, shard);
        snprintf(command->name, sizeof command->name, "%s", name);
    }
    if (command->is_accepted || command->is_busy || shard->base[0] == 0 || now_ns < command->next_ns) {
        return command->is_accepted;
    }
    char url[sizeof shard->base + sizeof command->name + 2];
    snprintf(url, sizeof url, "%s/%s", shard->base, command->name);
    command->is_busy = curl_easy_setopt(command->easy, CURLOPT_URL, url) == CURLE_OK &&
                       curl_multi_add_handle(poller->multi, command->easy) == CURLM_OK;
    return false;
}

enum dl_rc op_poller_put(struct op_poller *poller, uint32_t index, const char *text, size_t size, int64_t now_ns,
                         struct dl_err *err)
{
    return op_poll_take(poller->poll, index, text, size, now_ns, err);
}

void op_poller_set_interval(struct op_poller *poller, int64_t interval_ns)
{
    for (uint32_t i = 0; i < poller->shard_count; i++) {
        poller->shards[i].next_ns -= DL_MAX(poller->interval_ns - interval_ns, 0);
    }
    poller->interval_ns = interval_ns;
}

static void take_command_answer(struct op_poller *poller, struct command *command, CURLcode code, int64_t now_ns)
{
    curl_multi_remove_handle(poller->multi, command->easy);
    command->is_busy = false;
    command->is_accepted = code == CURLE_OK;
    command->next_ns = now_ns + COMMAND_INTERVAL_NS;
}

/* A gateway shows the pinned key, and a proxy that terminates TLS a CA's certificate. libcurl cannot accept either, so
 * a failure switches to the other check. Returns whether to repeat the request at once. */
static bool switch_trust(const struct op_poller *poller, struct shard *shard, CURLcode code)
{
    if (poller->site_token[0] != 0 && !shard->trusts_ca && code == CURLE_SSL_PINNEDPUBKEYNOTMATCH) {
        shard->trusts_ca = curl_easy_setopt(shard->easy, CURLOPT_SSL_VERIFYPEER, 1L) == CURLE_OK &&
                           curl_easy_setopt(shard->easy, CURLOPT_SSL_VERIFYHOST, 2L) == CURLE_OK &&
                           curl_easy_setopt(shard->easy, CURLOPT_PINNEDPUBLICKEY, NULL) == CURLE_OK;
        return shard->trusts_ca;
    }
    if (shard->trusts_ca && code == CURLE_PEER_FAILED_VERIFICATION) {
        shard->trusts_ca = !dl_curl_trust(shard->easy, poller->site_token);
    }
    return false;
}

static const char *body_of(const struct shard *shard)
{
    return shard->body.size > 0 ? shard->body.data : "";
}

/* Returns whether the request succeeded, and otherwise notes why not. */
static bool check_response(struct op_poller *poller, struct shard *shard, CURLcode code)
{
    const char *body = body_of(shard);
    long status = 0;
    int length = 0; /* The printable start of a plain-text body. */
    (void)curl_easy_getinfo(shard->easy, CURLINFO_RESPONSE_CODE, &status);
    while (length < CURL_ERROR_SIZE - 32 && body[length] >= ' ' && body[length] <= '~' && body[0] != '<') {
        length++;
    }
    shard->is_refused = code == CURLE_OK && length > 0 && (status == 401 || status == 409);
    shard->http_status = code == CURLE_OK ? status : 0;
    char error[CURL_ERROR_SIZE] = "";
    if (code != CURLE_OK) {
        snprintf(error, sizeof error, "%s", shard->error[0] != 0 ? shard->error : curl_easy_strerror(code));
    } else if (status != 200 && length > 0) {
        snprintf(error, sizeof error, "%.*s", length, body);
    } else if (status != 200) {
        snprintf(error, sizeof error, "HTTP status %ld", status);
    }
    op_poll_set_error(poller->poll, (uint32_t)(shard - poller->shards), error);
    char *host = NULL;
    if (status == 200 && shard == poller->shards &&
        curl_easy_getinfo(shard->easy, CURLINFO_LOCAL_IP, &host) == CURLE_OK && host != NULL) {
        snprintf(poller->own_host, sizeof poller->own_host, "%s", host);
    }
    return error[0] == 0;
}

static void take_site_relay(struct op_poller *poller, const char *status)
{
    size_t skipped = strlen(DL_RELAY_OFFER_ANSWER);
    const char *relay = strncmp(status, DL_RELAY_OFFER_ANSWER, skipped) == 0 ? status + skipped : "";
    snprintf(poller->site_relay, sizeof poller->site_relay, "%.*s", (int)strspn(relay, DL_RELAY_OFFER_CHARACTERS),
             relay);
}

const char *op_poller_own_host(const struct op_poller *poller)
{
    return poller->own_host;
}

const char *op_poller_site_relay(const struct op_poller *poller)
{
    return poller->site_relay;
}

void op_poller_offer_relay(struct op_poller *poller, const char *address)
{
    bool is_global = address[strspn(address, DL_RELAY_OFFER_CHARACTERS)] == 0; /* It names no interface. */
    snprintf(poller->own_relay, sizeof poller->own_relay, "%s", is_global ? address : "");
    dl_relay_offer_encode(poller->own_relay);
}

bool op_poller_report_relay(struct op_poller *poller, const char *address)
{
    bool is_news = address[0] != 0 && poller->failed_relay[0] == 0;
    snprintf(poller->failed_relay, sizeof poller->failed_relay, "%s", address);
    dl_relay_offer_encode(poller->failed_relay);
    poller->shards[0].next_ns = is_news ? 0 : poller->shards[0].next_ns;
    return is_news;
}

static void take_answer(struct op_poller *poller, struct shard *shard, CURLcode code, int64_t now_ns)
{
    curl_multi_remove_handle(poller->multi, shard->easy);
    shard->is_busy = false;
    shard->next_ns = now_ns + poller->interval_ns;
    struct dl_err err = {.text = ""};
    if (switch_trust(poller, shard, code)) {
        shard->next_ns = now_ns;
        return;
    }
    if (check_response(poller, shard, code)) { /* A failure to parse is kept as the shard's error. */
        (void)!op_poll_take(poller->poll, (uint32_t)(shard - poller->shards), body_of(shard), shard->body.size, now_ns,
                            &err);
        if (shard == poller->shards) {
            take_site_relay(poller, body_of(shard));
        }
    }
}

static bool begin_request(struct shard *shard, const char *page)
{
    char url[sizeof shard->base + QUERY_BYTES];
    snprintf(url, sizeof url, "%s/%s", shard->base, page);
    dl_buf_clear(&shard->body);
    shard->error[0] = 0;
    return curl_easy_setopt(shard->easy, CURLOPT_URL, url) == CURLE_OK;
}

static void ask(struct op_poller *poller, struct shard *shard)
{
    char query[QUERY_BYTES];
    bool has_ids = strchr(poller->page, '?') != NULL;
    bool offers = has_ids && poller->own_relay[0] != 0, reports = has_ids && poller->failed_relay[0] != 0;
    snprintf(query, sizeof query, "%s%s%s%s%s", poller->page, offers ? "&" DL_RELAY_OFFER_ARGUMENT : "",
             offers ? poller->own_relay : "", reports ? "&" DL_RELAY_FAILED_ARGUMENT : "",
             reports ? poller->failed_relay : "");
    shard->is_busy = begin_request(shard, query) && curl_multi_add_handle(poller->multi, shard->easy) == CURLM_OK;
}

char *op_poller_fetch(struct op_poller *poller, uint32_t index, const char *page)
{
    struct shard *shard = &poller->shards[index];
    if (shard->is_busy) {
        curl_multi_remove_handle(poller->multi, shard->easy);
        shard->is_busy = false;
    }
    CURLcode code;
    do {
        code = begin_request(shard, page) ? curl_easy_perform(shard->easy) : CURLE_OUT_OF_MEMORY;
    } while (switch_trust(poller, shard, code));
    return check_response(poller, shard, code) ? strdup(body_of(shard)) : NULL;
}

int op_poller_result(const struct op_poller *poller)
{
    int result = DL_STATUS_RESULT_NONE;
    for (uint32_t i = 0; i < poller->shard_count; i++) {
        const struct dl_job_status *view = op_poll_view(poller->poll, i, OP_POLL_ANY_TIME);
        int own = view != NULL ? view->result : DL_STATUS_RESULT_NONE;
        if (own == DL_STATUS_RESULT_NONE && op_poller_error(poller, i)[0] == 0) {
            return DL_STATUS_RESULT_NONE;
        }
        result = DL_MAX(result, own);
    }
    return result;
}

bool op_poller_is_refused(const struct op_poller *poller, uint32_t index)
{
    return poller->shards[index].is_refused;
}

long op_poller_http_status(const struct op_poller *poller, uint32_t index)
{
    return poller->shards[index].http_status;
}

bool op_poller_turn(struct op_poller *poller, int64_t now_ns)
{
    for (uint32_t i = 0; i < poller->shard_count; i++) {
        struct shard *shard = &poller->shards[i];
        if (!shard->is_busy && shard->base[0] != 0 && now_ns >= shard->next_ns) {
            ask(poller, shard);
        }
    }
    int running = 0;
    curl_multi_perform(poller->multi, &running);
    bool has_news = false;
    int left = 0;
    for (CURLMsg *message; (message = curl_multi_info_read(poller->multi, &left)) != NULL;) {
        char *owner = NULL;
        if (message->msg == CURLMSG_DONE &&
            curl_easy_getinfo(message->easy_handle, CURLINFO_PRIVATE, &owner) == CURLE_OK) {
            struct shard *shard = (struct shard *)(void *)owner;
            if (message->easy_handle == shard->command.easy) {
                take_command_answer(poller, &shard->command, message->data.result, now_ns);
            } else {
                take_answer(poller, shard, message->data.result, now_ns);
                has_news = true;
            }
        }
    }
    return has_news;
}

int64_t op_poller_next_ns(const struct op_poller *poller)
{
    int64_t next_ns = INT64_MAX;
    for (uint32_t i = 0; i < poller->shard_count; i++) {
        const struct shard *shard = &poller->shards[i];
        if (!shard->is_busy && shard->base[0] != 0) {
            next_ns = DL_MIN(next_ns, shard->next_ns);
        }
    }
    return next_ns;
}

void op_poller_wait(struct op_poller *poller, struct curl_waitfd *fds, unsigned int count, int timeout_ms)
{
    for (unsigned int i = 0; i < count; i++) {
        fds[i].revents = 0;
    }
    curl_multi_poll(poller->multi, fds, count, timeout_ms, NULL);
}

const struct dl_job_status *op_poller_view(const struct op_poller *poller, uint32_t index, int64_t now_ns,
                                           bool even_old)
{
    if (poller->site_token[0] != 0 && !even_old && op_poller_error(poller, index)[0] != 0) {
        return NULL;
    }
    bool ages = poller->site_token[0] == 0 && !even_old;
    return op_poll_view(poller->poll, index, ages ? now_ns - OP_POLLER_FRESH_NS : OP_POLL_ANY_TIME);
}

int64_t op_poller_heard_ns(const struct op_poller *poller)
{
    return op_poll_heard_ns(poller->poll);
}

const char *op_poller_error(const struct op_poller *poller, uint32_t index)
{
    return op_poll_error(poller->poll, index);
}
