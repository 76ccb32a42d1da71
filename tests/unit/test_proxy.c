/* Which proxy the environment names for a syncer, who is reached without, and what is said to it. */
#include <stdlib.h>

#include "common/mem.h"
#include "common/transport/proxy.h"
#include "tests/unit/unit.h"

static void forget(void)
{
    static const char *const names[] = {"http_proxy", "https_proxy", "all_proxy", "no_proxy",
                                        "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"};
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        unsetenv(names[i]);
    }
}

static void check(const char *host, bool tls, const char *wanted)
{
    struct dl_proxy proxy;
    struct dl_err err = {.text = ""};
    char is[600];
    enum dl_rc rc = dl_proxy_find(host, tls, &proxy, &err);
    snprintf(is, sizeof is, "%s%s%s%s%s", proxy.login, proxy.login[0] != 0 ? "@" : "", proxy.host,
             proxy.host[0] != 0 ? ":" : "", proxy.port);
    if (rc != DL_OK || strcmp(is, wanted) != 0) {
        printf("%s: '%s', not '%s' %s\n", host, is, wanted, err.text);
    }
    CU_ASSERT_EQUAL(rc, DL_OK);
    CU_ASSERT_STRING_EQUAL(is, wanted);
}

static void test_the_environment_names_it(void)
{
    forget();
    check("far.example.org", true, "");
    setenv("ALL_PROXY", "http://any:1", 1);
    check("far.example.org", true, "any:1");
    setenv("HTTPS_PROXY", "http://me:se@cret@gate.example.org:3128/", 1);
    setenv("http_proxy", "plain", 1);
    check("far.example.org", true, "me:se@cret@gate.example.org:3128");
    check("far.example.org", false, "plain:80");
    setenv("https_proxy", "http://dom%5Cann:p%40ss%2f%3A%25%zz%00%4@gate:1", 1);
    check("far.example.org", true, "dom\\ann:p@ss/:%%zz%00%4@gate:1");
    setenv("https_proxy", "http://me:pass@[fd00::1]:3128/", 1);
    check("far.example.org", true, "me:pass@fd00::1:3128");
    setenv("https_proxy", "[fe80::1%25eth0]", 1);
    check("far.example.org", true, "fe80::1%eth0:80");
    struct dl_proxy proxy;
    struct dl_err err = {.text = ""};
    static const char *const malformed[] = {"http://[fd00::1", "http://[fd00::1]x:1", "http://[]:1", "["};
    for (size_t i = 0; i < DL_COUNT_OF(malformed); i++) {
        setenv("http_proxy", malformed[i], 1);
        CU_ASSERT_EQUAL(dl_proxy_find("far.example.org", false, &proxy, &err), DL_EINVAL);
    }
    setenv("http_proxy", "socks5://gate:1080", 1);
    CU_ASSERT_EQUAL(dl_proxy_find("far.example.org", false, &proxy, &err), DL_EINVAL);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "only http://HOST:PORT"));
}

static void test_some_are_reached_without(void)
{
    forget();
    setenv("http_proxy", "http://gate:1", 1);
    static const char *const never[] = {"127.0.0.1", "localhost", "::1", "job-syncer-0.job-syncer.a.svc",
                                        "x.cluster.local"};
    for (size_t i = 0; i < DL_COUNT_OF(never); i++) {
        check(never[i], false, "");
    }
    setenv("no_proxy", "one.org, .two.org,10.0.0.0/8,192.168.1.7", 1);
    check("one.org", false, "");
    check("a.ONE.org", false, "");
    check("b.two.org", false, "");
    check("10.200.3.4", false, "");
    check("192.168.1.7", false, "");
    check("phone.org", false, "gate:1");
    check("11.0.0.1", false, "gate:1");
    setenv("no_proxy", "fd00:8000::/17,[2001:db8:0::7],10.128.0.0/9", 1);
    check("fd00:ffff::1", false, "");
    check("2001:db8::7", false, "");
    check("10.200.3.4", false, "");
    check("fd00:7fff::1", false, "gate:1");
    check("2001:db8::8", false, "gate:1");
    check("10.100.3.4", false, "gate:1");
    setenv("no_proxy", "*", 1);
    check("phone.org", false, "");
}

static void test_what_is_said(void)
{
    char text[400];
    struct dl_err err = {.text = ""};
    struct dl_proxy proxy = {.host = "gate", .port = "1", .login = "me:secret"};
    CU_ASSERT_EQUAL(dl_proxy_request(&proxy, "::2", "7000", text, sizeof text, &err), DL_OK);
    CU_ASSERT_STRING_EQUAL(text, "CONNECT [::2]:7000 HTTP/1.1\r\nHost: [::2]:7000\r\n"
                                 "Proxy-Authorization: Basic bWU6c2VjcmV0\r\n\r\n");
    CU_ASSERT_EQUAL(dl_proxy_request(&proxy, "a", "1", text, 20, &err), DL_EINVAL);
    static const char fine[] = "HTTP/1.1 200 Connection established\r\nVia: x\r\n\r\n";
    for (size_t size = 0; size < sizeof fine - 1; size++) {
        CU_ASSERT_EQUAL(dl_proxy_answer(&proxy, fine, size, &err), DL_AGAIN);
    }
    CU_ASSERT_EQUAL(dl_proxy_answer(&proxy, fine, sizeof fine - 1, &err), DL_OK);
    static const char refused[] = "HTTP/1.1 407 Proxy Authentication Required\r\n\r\n", odd[] = "\r\n\r\n";
    CU_ASSERT_EQUAL(dl_proxy_answer(&proxy, refused, sizeof refused - 1, &err), DL_ENET);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "proxy gate:1 refuses: HTTP/1.1 407 Proxy"));
    CU_ASSERT_EQUAL(dl_proxy_answer(&proxy, odd, sizeof odd - 1, &err), DL_ENET);
}

UNIT_MAIN("proxy", {"the environment names it", test_the_environment_names_it},
          {"some are reached without", test_some_are_reached_without}, {"what is said", test_what_is_said})
