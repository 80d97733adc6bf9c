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

// Errors of this package; match them with errors.Is. If [Table.Commit] fails with any error other than ErrUnknown, it has
// changed nothing. The cause is wrapped, so errors.As finds a *pgconn.PgError if the server sent one.
var (
	// ErrUnknown means that a commit may or may not have taken effect. Its response was lost, or the synchronous
	// standby did not confirm it, and the server could not be asked again in time. Use [Table.Lasting] to find out.
	ErrUnknown = errors.New("postgres: the outcome of the commit is unknown; read the newest head to find out")
	// ErrUnavailable means that, until the call timed out, the server did not respond, was starting or stopping, or had
	// no free connection.
	ErrUnavailable = errors.New("postgres: the database is not available")
	// ErrReadOnly means that the server rejects writes, or that it is a standby, which may not have the newest version.
	ErrReadOnly = errors.New("postgres: the database is read-only or a standby; connect to the primary (target_session_attrs=read-write)")
	// ErrFull means that the server has run out of disk space or memory.
	ErrFull = fmt.Errorf("postgres: the database has run out of disk or memory: %w", persist.ErrNoRoom)
	// ErrSchema means that the schema was created by a later build, no longer exists, or cannot be used or created by
	// this role.
	ErrSchema = errors.New("postgres: the schema does not fit this build, or this role may not use it")
	// ErrNotDurable means that the server would lose acknowledged commits if its machine failed.
	ErrNotDurable = errors.New("postgres: the server runs with fsync = off and would lose acknowledged commits; set fsync = on")
	// ErrConfig means that the Config or its URL is invalid, or that the server has rejected its role, password or
	// database.
	ErrConfig = errors.New("postgres: bad configuration")
)

// errorClass says how to handle the error of a failed attempt.
type errorClass struct {
	sentinel    error // the error of this package that the caller gets with the cause; may be nil
	maxAttempts int   // the total number of attempts, including the first
}

// Values of errorClass.maxAttempts.
const (
	noRetry      = 1
	fewAttempts  = 3 // a failover may be under way
	untilTimeout = 1 << 30
)

// classifyError classifies the error of an attempt. connBroken says that the connection was lost, or could not be established.
func classifyError(err error, connBroken bool) errorClass {
	if server, ok := errors.AsType[*pgconn.PgError](err); ok {
		if class, refused := classifyLoginError(server); refused {
			return class
		}
		return classifySQLState(server.Code)
	}
	_, badCertificate := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case errors.Is(err, pgconn.ErrReadOnlyConnection), errors.Is(err, pgconn.ErrStandbyConnection):
		// target_session_attrs has rejected the server.
		return errorClass{ErrReadOnly, untilTimeout}
	case errors.Is(err, ErrReadOnly):
		return errorClass{ErrReadOnly, fewAttempts}
	case errors.Is(err, errNotReplicated):
		return errorClass{ErrUnavailable, untilTimeout}
	case badCertificate:
		return errorClass{ErrUnavailable, noRetry}
	case connBroken:
		return errorClass{ErrUnavailable, untilTimeout}
	}
	return errorClass{nil, noRetry}
}

// classifyLoginError classifies an error with which the server refuses a connection, and reports whether it is one. Such
// errors have the severity FATAL. In response to a statement, the same codes indicate a problem with the schema.
func classifyLoginError(server *pgconn.PgError) (class errorClass, refused bool) {
	if cmp.Or(server.SeverityUnlocalized, server.Severity) != "FATAL" {
		return class, false
	}
	switch server.Code {
	case "42704", "42602", "42601", "22023", "55P02":
		// undefined_object, invalid_name, syntax_error, invalid_parameter_value, cant_change_runtime_param
		return errorClass{errParameter, noRetry}, true
	case "42501": // insufficient_privilege
		return errorClass{errLogin, noRetry}, true
	}
	return class, false
}

// classifySQLState classifies an error by its code; see https://www.postgresql.org/docs/current/errcodes-appendix.html.
func classifySQLState(code string) errorClass {
	switch code {
	case "40001", "40P01": // serialization_failure, deadlock_detected
		return errorClass{ErrUnavailable, untilTimeout}
	case "53300", "57P01", "57P02", "57P03": // too_many_connections, admin_shutdown, crash_shutdown, cannot_connect_now
		return errorClass{ErrUnavailable, untilTimeout}
	case "25P03", "57P05", "25P04": // idle_in_transaction_session_timeout, idle_session_timeout, transaction_timeout
		return errorClass{ErrUnavailable, untilTimeout}
	case "55P03", "57014": // lock_not_available, query_canceled (which includes statement_timeout)
		return errorClass{ErrUnavailable, untilTimeout}
	case "25006": // read_only_sql_transaction
		return errorClass{ErrReadOnly, fewAttempts}
	case "42501": // insufficient_privilege
		return errorClass{privilegeError{}, noRetry}
	case "26000", "42P05":
		// A prepared statement is missing or already exists, because a pooler has shared the connection with other clients.
		return errorClass{errPooler, noRetry}
	}
	switch {
	case strings.HasPrefix(code, "08"): // connection_exception
		return errorClass{ErrUnavailable, untilTimeout}
	case strings.HasPrefix(code, "53"): // insufficient_resources
		return errorClass{ErrFull, noRetry}
	case strings.HasPrefix(code, "28"), strings.HasPrefix(code, "3D"): // invalid_authorization_specification, invalid_catalog_name
		return errorClass{ErrConfig, noRetry}
	case strings.HasPrefix(code, "42"), strings.HasPrefix(code, "3F"): // access_rule_violation, undefined_table; invalid_schema_name
		return errorClass{ErrSchema, noRetry}
	}
	return errorClass{nil, noRetry}
}

var errPooler = fmt.Errorf("%w: behind a pooler that shares connections, as PgBouncer does, add default_query_exec_mode=cache_describe to the URL", ErrConfig)

var (
	errParameter = fmt.Errorf("%w: the server refuses a parameter of the URL", ErrConfig)
	errLogin     = fmt.Errorf("%w: the role has no permission to connect to this database, or to set a parameter of the URL", ErrConfig)
)

// privilegeError is the ErrSchema for a missing privilege, as opposed to a problem with the schema itself.
type privilegeError struct{}

func (privilegeError) Error() string { return "postgres: the role lacks a required privilege" }
func (privilegeError) Unwrap() error { return ErrSchema }

// withPrivilegeAdvice adds instructions for the database administrator to a privilegeError.
func withPrivilegeAdvice(err error, schema, role string) error {
	if !errors.Is(err, privilegeError{}) {
		return err
	}
	return fmt.Errorf(
		"%w. The role must own the schema %s and its tables, or have all privileges on them. If the schema is missing, ask an administrator to run: create schema %s authorization %s",
		err, schema, pgx.Identifier{schema}.Sanitize(), pgx.Identifier{role}.Sanitize())
}

// serverAborted reports whether the server has definitely aborted the transaction. That is not certain if it closes the
// connection (severity FATAL or PANIC), or reports statement_completion_unknown (40003).
func serverAborted(err error) bool {
	server, ok := errors.AsType[*pgconn.PgError](err)
	return ok && server.SeverityUnlocalized == "ERROR" && server.Code != "40003"
}

// wrap prefixes cause with the class's sentinel, unless there is none or cause already matches it.
func (c errorClass) wrap(cause error) error {
	if c.sentinel == nil || errors.Is(cause, c.sentinel) {
		return cause
	}
	return fmt.Errorf("%w: %w", c.sentinel, cause)
}
