/* dl_sql: binds all parameters of an SQLite statement in one call.
 *
 *     SQL_BIND(statement, SQL_TEXT(who->uid), SQL_HEX(who->nonce), SQL_INT(step));
 */
#ifndef DL_COMMON_SQL_H
#define DL_COMMON_SQL_H

#include <sqlite3.h>
#include <stddef.h>
#include <stdint.h>

struct dl_sql_value {
    enum { DL_SQL_END, DL_SQL_INT, DL_SQL_HEX, DL_SQL_REAL, DL_SQL_TEXT, DL_SQL_BLOB } kind;
    uint64_t number; /* Also a blob's size. */
    double real;
    const char *text;
    const void *blob;
};

/* Counters stay far below 2^63. Hashes do not, and are stored as hexadecimal text. */
#define SQL_INT(x) ((struct dl_sql_value){DL_SQL_INT, .number = (uint64_t)(x)})
#define SQL_HEX(x) ((struct dl_sql_value){DL_SQL_HEX, .number = (x)})
#define SQL_REAL(x) ((struct dl_sql_value){DL_SQL_REAL, .real = (x)})
#define SQL_TEXT(x) ((struct dl_sql_value){DL_SQL_TEXT, .text = (x)})
#define SQL_NULL SQL_TEXT(NULL)
/* Unlike a text, a blob is borrowed until the statement has run. */
#define SQL_BLOB(x, size) ((struct dl_sql_value){DL_SQL_BLOB, .number = (size), .blob = (x)})
#define SQL_VALUES(...) ((const struct dl_sql_value[]){__VA_ARGS__, {0}})
#define SQL_BIND(statement, ...) dl_sql_bind(statement, SQL_VALUES(__VA_ARGS__))

/* Binds ?1, ?2 and so on. Values that the statement has no parameter for are ignored. NULL has no parameters. */
void dl_sql_bind(sqlite3_stmt *statement, const struct dl_sql_value *values);

#endif
