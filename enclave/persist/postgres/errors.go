package postgres

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/claviger/claviger/enclave/persist"
)

// Errors of this package; match them with errors.Is. A [Table.Commit] that fails with another error than ErrUnknown has
// changed nothing. The cause is wrapped: errors.As finds a *pgconn.PgError where the server gave one.
var (
	// ErrUnknown: the answer to a commit got lost, or its synchronous standby did not confirm it, and the server could not be asked
	// again in time. [Table.Lasting] tells.
	ErrUnknown = errors.New("postgres: the outcome of the commit is unknown; read the newest head to find out")
	// ErrUnavailable: in the time that a call has, the server did not answer, was starting or stopping, or had no connection left.
	ErrUnavailable = errors.New("postgres: the database is not available")
	// ErrReadOnly: the server takes no changes, or is a standby, which may not know the newest version.
	ErrReadOnly = errors.New("postgres: the database is read-only or a standby; connect to the primary (target_session_attrs=read-write)")
	// ErrFull: the server has no disk or memory left.
	ErrFull = fmt.Errorf("postgres: the database has run out of disk or memory: %w", persist.ErrNoRoom)
	// ErrSchema: the schema was made by a later build, is gone, or the role may not use or make it.
	ErrSchema = errors.New("postgres: the schema does not fit this build, or this role may not use it")
	// ErrNotDurable: the server forgets acknowledged commits when its machine fails.
	ErrNotDurable = errors.New("postgres: the server runs with fsync = off and would lose acknowledged commits; set fsync = on")
	// ErrConfig: the Config or its URL is wrong, also in the server's eyes: role, password or database.
	ErrConfig = errors.New("postgres: bad configuration")
)

// verdict says what a failed attempt means: the sentinel for the caller, and how many attempts are worth it in all.
type verdict struct {
	is       error
	attempts int
}

const (
	once     = 1
	some     = 3 // a failover may be under way
	anyTimes = 1 << 30
)

// judge tells what an error means. broken says that the connection did not survive it, or was never made.
func judge(err error, broken bool) verdict {
	if server, ok := errors.AsType[*pgconn.PgError](err); ok {
		if v, refused := judgeLogin(server); refused {
			return v
		}
		return judgeCode(server.Code)
	}
	certificate, _ := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case errors.Is(err, pgconn.ErrReadOnlyConnection), errors.Is(err, pgconn.ErrStandbyConnection): // what target_session_attrs refuses
		return verdict{ErrReadOnly, anyTimes}
	case errors.Is(err, ErrReadOnly):
		return verdict{ErrReadOnly, some}
	case errors.Is(err, errAlone):
		return verdict{ErrUnavailable, anyTimes}
	case certificate != nil:
		return verdict{ErrUnavailable, once}
	case broken:
		return verdict{ErrUnavailable, anyTimes}
	}
	return verdict{nil, once}
}

// judgeLogin judges what the server says when it refuses a connection. In a statement, the same codes are about the schema.
func judgeLogin(server *pgconn.PgError) (v verdict, refused bool) {
	if cmp.Or(server.SeverityUnlocalized, server.Severity) != "FATAL" {
		return v, false
	}
	switch server.Code {
	case "42704", "42602", "42601", "22023", "55P02": // undefined_object, invalid_name, syntax_error, invalid_parameter_value, cant_change_runtime_param
		return verdict{errParameter, once}, true
	case "42501": // insufficient_privilege
		return verdict{errLogin, once}, true
	}
	return v, false
}

// judgeCode judges by SQLSTATE: https://www.postgresql.org/docs/current/errcodes-appendix.html.
func judgeCode(code string) verdict {
	switch code {
	case "40001", "40P01": // serialization_failure, deadlock_detected
		return verdict{ErrUnavailable, anyTimes}
	case "53300", "57P01", "57P02", "57P03", "25P03", "57P05", "25P04": // no connection left, stopping, crashed, starting, timeouts that end connections
		return verdict{ErrUnavailable, anyTimes}
	case "55P03", "57014": // lock_not_available, query_canceled, which is statement_timeout as well
		return verdict{ErrUnavailable, anyTimes}
	case "25006": // read_only_sql_transaction
		return verdict{ErrReadOnly, some}
	case "42501": // insufficient_privilege
		return verdict{rightsError{}, once}
	case "26000", "42P05": // no such prepared statement, or one too many: a pooler gave the connection to others
		return verdict{errPooler, once}
	}
	switch {
	case strings.HasPrefix(code, "08"): // connection_exception
		return verdict{ErrUnavailable, anyTimes}
	case strings.HasPrefix(code, "53"): // insufficient_resources
		return verdict{ErrFull, once}
	case strings.HasPrefix(code, "28"), strings.HasPrefix(code, "3D"): // invalid_authorization_specification, invalid_catalog_name
		return verdict{ErrConfig, once}
	case strings.HasPrefix(code, "42"), strings.HasPrefix(code, "3F"): // access_rule_violation, undefined_table; invalid_schema_name
		return verdict{ErrSchema, once}
	}
	return verdict{nil, once}
}

var errPooler = fmt.Errorf("%w: behind a pooler that shares connections, as PgBouncer does, add default_query_exec_mode=cache_describe to the URL", ErrConfig)

var (
	errParameter = fmt.Errorf("%w: the server refuses a parameter of the URL", ErrConfig)
	errLogin     = fmt.Errorf("%w: the role has no permission to connect to this database, or to set a parameter of the URL", ErrConfig)
)

// rightsError is ErrSchema where the schema itself is not at fault.
type rightsError struct{}

func (rightsError) Error() string { return "postgres: the role lacks a required privilege" }
func (rightsError) Unwrap() error { return ErrSchema }

// withGrants adds to a missing right what the database's administrator can do.
func withGrants(err error, schema, role string) error {
	if !errors.Is(err, rightsError{}) {
		return err
	}
	return fmt.Errorf("%w. The role must own the schema %s and its tables, or have all privileges on them. If the schema is missing, ask an administrator to run: create schema %s authorization %s",
		err, schema, pgx.Identifier{schema}.Sanitize(), pgx.Identifier{role}.Sanitize())
}

// aborted tells whether the server itself said that a transaction did not happen. When it ends the connection (FATAL, PANIC) it may have.
func aborted(err error) bool {
	server, ok := errors.AsType[*pgconn.PgError](err)
	return ok && server.SeverityUnlocalized == "ERROR" && server.Code != "40003"
}

// explain puts the sentinel before the cause.
func (v verdict) explain(cause error) error {
	if v.is == nil || errors.Is(cause, v.is) {
		return cause
	}
	return fmt.Errorf("%w: %w", v.is, cause)
}
