/* Tests when a learner avoids its site's relay, and when it returns (worker/link/net/detour.h). Time is virtual. The
 * probes go to a real relay on loopback, with a stand-in for the syncer behind it. */
#include <openssl/evp.h>
#include <openssl/sha.h>
#include <poll.h>

#include "common/auth/credential.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/net/http.h"
#include "syncer/net/listen.h"
#include "syncer/site/relay.h"
#include "tests/unit/unit.h"
#include "worker/link/net/detour.h"

#define SECOND DL_NS_PER_SECOND
#define TOKEN "test-token"

static struct wk_detour detour;
static int64_t now_ns;
static struct dl_err err;

static void begin(void)
{
    wk_detour_init(&detour);
    now_ns = 1000 * SECOND;
}

/* A connection through the relay brings its last message after `worked_ns`, and ends `silent_ns` later. */
static void use_relay(int64_t worked_ns, enum dl_wire_type last, int64_t silent_ns)
{
    detour.is_taken = true;
    wk_detour_on_open(&detour, now_ns);
    wk_detour_on_message(&detour, now_ns += worked_ns, last);
    wk_detour_on_break(&detour, now_ns += silent_ns);
    wk_detour_on_close(&detour);
}

static void open_directly(void)
{
    detour.is_taken = false;
    wk_detour_on_open(&detour, now_ns);
}

static void test_a_relay_that_stalls_or_keeps_breaking_is_avoided(void)
{
    begin();
    use_relay(SECOND, DL_WIRE_WELCOME, 300 * SECOND);
    CU_ASSERT(detour.avoid_ns > now_ns);
    open_directly();
    CU_ASSERT(detour.probe_ns >= detour.avoid_ns);
    begin();
    for (int i = 1; i <= 3; i++) {
        use_relay(SECOND, DL_WIRE_UPDATE, 0);
        CU_ASSERT_EQUAL(detour.avoid_ns > now_ns, i == 3);
    }
}

static void test_refusals_and_outages_are_not_the_relays_fault(void)
{
    begin();
    for (int i = 0; i < 9; i++) {
        use_relay(SECOND, DL_WIRE_REFUSE, 0);
    }
    for (int i = 0; i < 9; i++) {
        use_relay(SECOND, DL_WIRE_UPDATE, 0);
        use_relay(3600 * SECOND, DL_WIRE_HEARTBEAT, 300 * SECOND);
    }
    CU_ASSERT_EQUAL(detour.avoid_ns, INT64_MIN);
}

/* --- probes --- */

static struct site {
    int syncer, accepted; /* The stand-in's listener, and its connection. */
    bool has_answered;
    size_t size;
    char request[2048];
    struct sy_site_relay *relay;
    struct dl_endpoint endpoint;
    struct dl_expected_server key;
    struct wk_relay_target target;
} site;

static void aim_at(const char *scheme, const char *address, const char *token)
{
    char url[SY_ADDRESS_MAX + 8];
    uint8_t seed[DL_SERVER_SEED_BYTES];
    uint32_t count = 0;
    snprintf(url, sizeof url, "%s://%s", scheme, address);
    dl_secret_server_seed(token, seed);
    site.key.is_only = true;
    CU_ASSERT_EQUAL_FATAL(dl_server_key_fingerprint(seed, site.key.fingerprint, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(dl_endpoints_parse(url, 1, &site.endpoint, &count, &err), DL_OK);
    site.target.token = token;
}

static void start_site(void)
{
    char address[SY_ADDRESS_MAX], url[SY_ADDRESS_MAX + 16];
    site = (struct site){.accepted = -1, .target = {.endpoint = &site.endpoint, .key = &site.key}};
    CU_ASSERT_EQUAL_FATAL(sy_listen("127.0.0.1:0", &site.syncer, address, &err), DL_OK);
    snprintf(url, sizeof url, "ws://%s/shards/0", address);
    const struct sy_site_relay_options options = {.listen = "127.0.0.1:0", .endpoints = url, .token = TOKEN};
    CU_ASSERT_EQUAL_FATAL(sy_site_relay_start(&options, &site.relay, &err), DL_OK);
    CU_ASSERT_EQUAL_FATAL(dl_tls_new(NULL, NULL, NULL, &site.target.tls, &err), DL_OK);
    begin();
    open_directly();
}

static void stop_site(void)
{
    wk_detour_on_close(&detour);
    sy_site_relay_stop(site.relay, 0);
    SSL_CTX_free(site.target.tls);
    dl_cleanup_fd(&site.accepted);
    dl_cleanup_fd(&site.syncer);
}

static void answer_as_syncer(void)
{
    struct dl_http_head head;
    char key[DL_WS_KEY_BYTES], joined[128];
    unsigned char digest[SHA_DIGEST_LENGTH], proof[32];
    if (site.has_answered || (site.accepted < 0 && sy_listen_accept(site.syncer, &site.accepted, &err) != DL_OK)) {
        return;
    }
    ssize_t got = recv(site.accepted, site.request + site.size, sizeof site.request - site.size, MSG_DONTWAIT);
    site.size += got > 0 ? (size_t)got : 0;
    if (dl_http_parse(DL_HTTP_REQUEST, site.request, site.size, &head) != DL_OK) {
        return;
    }
    CU_ASSERT_FATAL(dl_http_header(&head, "Sec-WebSocket-Key", key, sizeof key));
    snprintf(joined, sizeof joined, "%s258EAFA5-E914-47DA-95CA-C5AB0DC85B11", key);
    SHA1((const unsigned char *)joined, strlen(joined), digest);
    EVP_EncodeBlock(proof, digest, sizeof digest);
    site.has_answered = dprintf(site.accepted,
                                "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                                "Sec-WebSocket-Accept: %s\r\nSec-WebSocket-Protocol: " DL_WIRE_SUBPROTOCOL "\r\n\r\n",
                                proof) > 0;
}

/* Runs a probe to its end while time stands still. A transfer begins right after the probe has. */
static bool probe_passes(void)
{
    bool may_reconnect = true;
    do {
        bool returns = wk_detour_probe(&detour, &site.target, now_ns, may_reconnect);
        CU_ASSERT_FALSE(returns);
        may_reconnect = false;
        answer_as_syncer();
        (void)poll(NULL, 0, 2);
    } while (detour.probe.state != WK_PROBE_NONE && detour.probe.state != WK_PROBE_PASSED);
    return detour.probe.state == WK_PROBE_PASSED;
}

static void test_a_learner_returns_after_an_upgrade_and_between_transfers(void)
{
    start_site();
    aim_at("wss", sy_site_relay_address(site.relay), TOKEN);
    int64_t first_ns = detour.probe_ns - now_ns;
    CU_ASSERT(!wk_detour_probe(&detour, &site.target, now_ns, false) && detour.probe.state == WK_PROBE_NONE);
    CU_ASSERT_TRUE(probe_passes());
    CU_ASSERT_TRUE(wk_detour_probe(&detour, &site.target, now_ns, true));
    wk_detour_on_close(&detour);
    open_directly();
    CU_ASSERT_EQUAL(detour.probe_ns - now_ns, 2 * first_ns);
    stop_site();
}

static void test_another_key_or_plaintext_passes_no_probe(void)
{
    start_site();
    aim_at("wss", sy_site_relay_address(site.relay), "another-token");
    CU_ASSERT_FALSE(probe_passes());
    aim_at("ws", sy_site_relay_address(site.relay), TOKEN);
    CU_ASSERT_FALSE(probe_passes());
    CU_ASSERT_EQUAL(site.accepted, -1);
    stop_site();
}

static void test_a_frozen_relay_passes_no_probe(void)
{
    char address[SY_ADDRESS_MAX];
    DL_AUTO_FD int frozen = -1;
    start_site();
    CU_ASSERT_EQUAL_FATAL(sy_listen("127.0.0.1:0", &frozen, address, &err), DL_OK);
    aim_at("ws", address, TOKEN);
    uint32_t ended = 0;
    for (int64_t end_ns = now_ns + 120 * SECOND; now_ns < end_ns; now_ns = detour.probe_ns) {
        CU_ASSERT_FALSE(wk_detour_probe(&detour, &site.target, now_ns, true));
        ended += detour.probe.state == WK_PROBE_NONE;
    }
    CU_ASSERT(ended >= 7);
    stop_site();
}

UNIT_MAIN("detour",
          {"a relay that stalls or keeps breaking is avoided", test_a_relay_that_stalls_or_keeps_breaking_is_avoided},
          {"refusals and outages are not the relay's fault", test_refusals_and_outages_are_not_the_relays_fault},
          {"a learner returns after an upgrade, and between transfers",
           test_a_learner_returns_after_an_upgrade_and_between_transfers},
          {"another key or plaintext passes no probe", test_another_key_or_plaintext_passes_no_probe},
          {"a frozen relay passes no probe", test_a_frozen_relay_passes_no_probe})
