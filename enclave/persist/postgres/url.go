package postgres

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/redact"
)

var errInvalidURL = fmt.Errorf("%w: URL cannot be read: write postgres://role@host:5432/database?sslmode=verify-full. "+
	"In a password or name, write %%40 for @, %%2F for /, %%3F for ?, %%26 for &, %%25 for %% and %%20 for a space", ErrConfig)

// parseURL parses a connection string, which is either a URL or in libpq's keyword/value format. It makes sure that the
// password appears neither in its own errors nor in those of a later connection attempt.
func parseURL(text string) (*pgxpool.Config, error) {
	if misplacesPassword(text) {
		return nil, errInvalidURL
	}
	p, err := pgxpool.ParseConfig(text)
	if err != nil {
		return nil, explainURLError(text, err)
	}
	c := &p.ConnConfig.Config
	// A wrong separator, as in /shop&password=, makes the password part of a field that error messages show.
	if passwordKey.MatchString(c.Host + " " + c.User + " " + c.Database) {
		return nil, errInvalidURL
	}
	return p, applyClientParameters(c)
}

var (
	passwordKey = lazyregexp.New(`(?i)password\s*=`)
	// textParameter matches the parameters whose values may legitimately contain an @.
	textParameter = lazyregexp.New(
		`^(user|password|dbname|database|host|options|(fallback_)?application_name|passfile|service(file)?|ssl\w+|krb\w+|role|search_path)=`)
)

// misplacesPassword reports whether pgx might parse part of the password as a host, port, database or parameter, all of
// which appear in error messages. That happens if the password contains an unescaped @ or /. Like libpq, pgx ends the
// credentials at the first @, and recognises no credentials if a / comes first.
func misplacesPassword(text string) bool {
	scheme, rest, isURL := strings.Cut(text, "://")
	if !isURL {
		return false
	}
	if scheme != "postgres" && scheme != "postgresql" {
		// pgx parses this in the keyword/value format. That is intended only if the :// is inside a value.
		return !strings.Contains(scheme, "=")
	}

	// A password can be misplaced only if a : or = precedes an @.
	lastAt := strings.LastIndexByte(rest, '@')
	if lastAt < 0 || !strings.ContainsAny(rest[:lastAt], ":=") {
		return false
	}

	// Skip what pgx parses as the credentials.
	if i := strings.IndexAny(rest, "@/"); rest[i] == '@' {
		if passwordKey.MatchString(rest[:i]) {
			return true
		}
		rest = rest[i+1:]
	}

	// Any remaining @ suggests that the real credentials end there, unless it is in a parameter that allows one.
	hostAndPath, query, _ := strings.Cut(rest, "?")
	if strings.Contains(hostAndPath, "@") {
		return true
	}
	return slices.ContainsFunc(strings.Split(query, "&"), func(pair string) bool {
		return strings.Contains(pair, "@") && !textParameter.MatchString(pair)
	})
}

// explainURLError returns the error for a connection string that pgx rejected with err. pgx's message may quote parts of a
// malformed password. It is therefore included only for a well-formed URL without a password parameter.
func explainURLError(text string, err error) error {
	if fileErr, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("%w: URL: %w", ErrConfig, fileErr)
	}
	refusal, ok := errors.AsType[*pgconn.ParseConfigError](err)
	if !ok {
		return errInvalidURL
	}
	u, parseErr := url.Parse(text)
	if parseErr != nil || u.Host == "" {
		return errInvalidURL
	}
	if passwordKey.MatchString(text) || u.Query().Has("password") {
		return errInvalidURL
	}
	refusal.ConnString = redact.URL(text)
	return fmt.Errorf("%w: URL: %s", ErrConfig, refusal)
}

// redactParameterError replaces err if the server has rejected a parameter that follows password= in connString. Such a
// parameter may really be the rest of a password that contains an & or a space.
func redactParameterError(connString string, err error) error {
	serverErr, ok := errors.AsType[*pgconn.PgError](err)
	match := passwordKey.FindStringIndex(connString)
	if !ok || match == nil || !errors.Is(err, errParameter) {
		return err
	}
	// The server's message names the parameter in double quotes, so parts[1] is that name. The message is safe to show if the
	// name does not occur after "password=".
	afterPassword := connString[match[1]:]
	parts := strings.Split(serverErr.Message, `"`)
	if len(parts) > 2 && !strings.Contains(afterPassword, parts[1]) {
		return err
	}
	return fmt.Errorf("%w. It is not shown, because it follows the password and may be part of it. In a password, write %%26 for &", errParameter)
}

// unsupportedParameters lists the parameters of libpq that pgx does not support. Each maps to the values that can be
// ignored safely, because they request nothing that pgx does not do anyway.
var unsupportedParameters = map[string][]string{
	"gssencmode":               {"disable", "prefer"},
	"gssdelegation":            {"0"},
	"gsslib":                   nil,
	"sslcompression":           {"0"},
	"sslcrl":                   nil,
	"sslcrldir":                nil,
	"ssl_min_protocol_version": {"TLSv1", "TLSv1.1", "TLSv1.2"},
	"ssl_max_protocol_version": {"TLSv1.3"},
	"sslkeylogfile":            nil,
	"requiressl":               {"0"},
	"requirepeer":              nil,
	"hostaddr":                 nil,
	"load_balance_hosts":       {"disable"},
}

// applyClientParameters handles the parameters that libpq interprets on the client, and removes them from
// c.RuntimeParams. pgx would send them to the server, which rejects them.
func applyClientParameters(c *pgconn.Config) error {
	params := c.RuntimeParams
	for name, harmless := range unsupportedParameters {
		value, given := params[name]
		if given && value != "" && !slices.Contains(harmless, value) {
			return fmt.Errorf("%w: URL: psql knows the parameter %s, but this program does not support it: leave it out", ErrConfig, name)
		}
		delete(params, name)
	}
	if name := params["fallback_application_name"]; name != "" && params["application_name"] == "" {
		params["application_name"] = name
	}
	delete(params, "fallback_application_name")
	return applyKeepalives(c)
}

// applyKeepalives implements libpq's TCP keepalive parameters with a custom dialer.
func applyKeepalives(c *pgconn.Config) error {
	given := map[string]int{}
	for _, name := range []string{"keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count"} {
		text, ok := c.RuntimeParams[name]
		if !ok {
			continue
		}
		n, err := strconv.ParseUint(text, 10, 31)
		if err != nil {
			return fmt.Errorf("%w: URL: %s must be a whole number", ErrConfig, name)
		}
		given[name] = int(n)
		delete(c.RuntimeParams, name)
	}
	if len(given) == 0 {
		return nil
	}

	dialer := &net.Dialer{KeepAlive: -1} // disabled, unless KeepAliveConfig enables them
	if enabled, isSet := given["keepalives"]; !isSet || enabled != 0 {
		dialer.KeepAliveConfig = net.KeepAliveConfig{
			Enable:   true,
			Count:    given["keepalives_count"],
			Idle:     time.Duration(given["keepalives_idle"]) * time.Second,
			Interval: time.Duration(given["keepalives_interval"]) * time.Second,
		}
	}
	c.DialFunc = dialer.DialContext
	return nil
}
