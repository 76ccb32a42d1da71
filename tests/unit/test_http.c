/* Tests the HTTP head parser and the parser of HOST:PORT. */
#include <string.h>

#include "common/mem.h"
#include "common/net/http.h"
#include "common/net/listen.h"
#include "tests/unit/unit.h"

static void test_a_head_is_complete_at_its_empty_line(void)
{
    static const char *const heads[] = {"GET /a?b HTTP/1.1\r\nConnection: keep-alive, Close\r\n\r\n",
                                        "GET /a?b HTTP/1.0\nConnection: close\n\n"};
    for (size_t i = 0; i < DL_COUNT_OF(heads); i++) {
        struct dl_http_head head;
        char text[100];
        size_t bytes = strlen(heads[i]);
        snprintf(text, sizeof text, "%sbody\n\n\r\n\r\n", heads[i]);
        for (size_t size = 0; size <= strlen(text); size++) {
            CU_ASSERT_EQUAL_FATAL(dl_http_parse(DL_HTTP_REQUEST, text, size, &head), size < bytes ? DL_AGAIN : DL_OK);
        }
        CU_ASSERT(head.bytes == bytes && head.target == text + 4 && head.target_bytes == 4);
        CU_ASSERT(strcmp(head.method, "GET") == 0 && head.is_1_1 == (i == 0) && head.closes && !head.upgrades);
    }
}

static void test_ambiguous_heads_are_refused(void)
{
    static const char *const heads[] = {"GET / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
                                        "GET / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
                                        "GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
                                        "GET / HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n",
                                        "GET / HTTP/1.1\r\nno colon\r\n\r\n",
                                        "HTTP/1.1 200 OK\r\n\r\n",
                                        "\r\n\r\n"};
    for (size_t i = 0; i < DL_COUNT_OF(heads); i++) {
        struct dl_http_head head;
        CU_ASSERT_EQUAL(dl_http_parse(DL_HTTP_REQUEST, heads[i], strlen(heads[i]), &head), DL_EPROTO);
    }
}

static void test_header_values_are_trimmed_and_printable(void)
{
    static const char text[] = "HTTP/1.1 206 Partial\r\nAb: 0\r\na: \t one \t\r\nA: two\r\nEmpty:\r\nLong: 12345678\r\n"
                               "High: \xff\r\nContent-Length: 12\r\n\r\nAfter: 1\r\n\r\n";
    static const char *const rows[][2] = {{"A", "one"}, {"Empty", ""}, {"Long", ""},
                                          {"High", ""}, {"Abc", NULL}, {"After", NULL}};
    struct dl_http_head head;
    CU_ASSERT_EQUAL_FATAL(dl_http_parse(DL_HTTP_RESPONSE, text, sizeof text - 1, &head), DL_OK);
    CU_ASSERT(head.status == 206 && head.has_length && head.length == 12 && dl_http_header_is(&head, "a", "ONE"));
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        char value[8] = "stale";
        CU_ASSERT_EQUAL(dl_http_header(&head, rows[i][0], value, sizeof value), rows[i][1] != NULL);
        CU_ASSERT_STRING_EQUAL(value, rows[i][1] != NULL ? rows[i][1] : "");
    }
}

static void test_addresses_split_and_join(void)
{
    static const char *const rows[][2] = {{"a:1", "a:1"},         {":65535", ":65535"}, {"a", "a:"},
                                          {"[::1]:2", "[::1]:2"}, {"[::1]", "[::1]:"},  {"::1", "[::1]:"},
                                          {"a:", NULL},           {"a:x", NULL},        {"a:65536", NULL},
                                          {"[::1", NULL},         {"[::1]2", NULL},     {"a b:1", NULL}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        struct dl_address address;
        char text[16];
        CU_ASSERT_EQUAL_FATAL(dl_address_split(rows[i][0], &address), rows[i][1] != NULL);
        CU_ASSERT(rows[i][1] == NULL ||
                  (dl_address_join(&address, text, sizeof text) && strcmp(text, rows[i][1]) == 0));
    }
}

UNIT_MAIN("http", {"a head is complete at its empty line", test_a_head_is_complete_at_its_empty_line},
          {"ambiguous heads are refused", test_ambiguous_heads_are_refused},
          {"header values are trimmed and printable", test_header_values_are_trimmed_and_printable},
          {"addresses split and join", test_addresses_split_and_join})
