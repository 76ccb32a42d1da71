/* dl_page: the dashboard (common/page/index.html), which is part of every program that serves it. It holds no data; its
 * scripts ask for a job's history. Pure; any thread. */
#ifndef DL_COMMON_PAGE_H
#define DL_COMMON_PAGE_H

#include "common/err.h"

#define DL_PAGE_TYPE "text/html; charset=utf-8"
#define DL_PAGE_POLICY_MAX 1024
extern const char *const dl_page_html; /* Zero-terminated. */

/* Writes the content security policy that the page is sent with. A browser then runs the scripts of `html` and no
 * other, whatever the names of learners smuggle into it, and loads nothing from elsewhere. DL_EINVAL: it has more
 * scripts than fit. */
DL_MUST_CHECK enum dl_rc dl_page_policy(const char *html, char out[DL_PAGE_POLICY_MAX], struct dl_err *err);

/* The policy of answers that are no pages. */
#define DL_PAGE_POLICY_NOTHING "default-src 'none'; frame-ancestors 'none'"

#endif
