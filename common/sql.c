/* Binds the parameters of an SQLite statement (see sql.h). */
#include "common/sql.h"

#include <inttypes.h>
#include <stdio.h>

void dl_sql_bind(sqlite3_stmt *statement, const struct dl_sql_value *values)
{
    char hex[17];
    for (int at = 1; at <= sqlite3_bind_parameter_count(statement); at++, values++) {
        switch (values->kind) {
        case DL_SQL_END: return;
        case DL_SQL_INT: sqlite3_bind_int64(statement, at, (sqlite3_int64)values->number); break;
        case DL_SQL_REAL: sqlite3_bind_double(statement, at, values->real); break;
        case DL_SQL_TEXT: sqlite3_bind_text(statement, at, values->text, -1, SQLITE_TRANSIENT); break;
        case DL_SQL_BLOB: sqlite3_bind_blob64(statement, at, values->blob, values->number, SQLITE_STATIC); break;
        case DL_SQL_HEX:
            snprintf(hex, sizeof hex, "%016" PRIx64, values->number);
            sqlite3_bind_text(statement, at, hex, -1, SQLITE_TRANSIENT);
            break;
        }
    }
}
