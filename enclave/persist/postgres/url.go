package postgres

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/claviger/claviger/internal/redact"
)

var errUnreadable = fmt.Errorf("%w: URL cannot be read: write postgres://role@host:5432/database?sslmode=verify-full. "+
	"In a password or name, write %%40 for @, %%2F for /, %%3F for ?, %%26 for &, %%25 for %% and %%20 for a space", ErrConfig)

// parseURL reads a URL or libpq's keyword form. No error shows a password, now or when a connection fails.
func parseURL(text string) (*pgxpool.Config, error) {
	if misplacesPassword(text) {
		return nil, errUnreadable
	}
	p, err := pgxpool.ParseConfig(text)
	if err != nil {
		return nil, badURL(text, err)
	}
	c := &p.ConnConfig.Config
	if passwordKey.MatchString(c.Host + " " + c.User + " " + c.Database) { // a separator is wrong, as in /shop&password=
		return nil, errUnreadable
	}
	return p, takeClientParameters(c)
}

var (
	passwordKey = regexp.MustCompile(`(?i)password\s*=`)
	// Parameters whose values may have an @.
	textParameter = regexp.MustCompile(`^(user|password|dbname|database|host|options|(fallback_)?application_name|passfile|service(file)?|ssl\w+|krb\w+|role|search_path)=`)
)

// misplacesPassword reports whether a piece of the password may be read as host, port, database or parameter. Errors show those.
// Like libpq, pgx ends the password at its first @, and sees none behind a /.
func misplacesPassword(text string) bool {
	scheme, rest, isURL := strings.Cut(text, "://")
	if !isURL || (scheme != "postgres" && scheme != "postgresql") {
		return isURL && !strings.Contains(scheme, "=") // a URL with another scheme would be read as keywords
	}
	if at := strings.LastIndexByte(rest, '@'); at < 0 || !strings.ContainsAny(rest[:at], ":=") {
		return false
	}
	if i := strings.IndexAny(rest, "@/"); rest[i] == '@' {
		if passwordKey.MatchString(rest[:i]) {
			return true
		}
		rest = rest[i+1:]
	}
	place, query, _ := strings.Cut(rest, "?")
	return strings.Contains(place, "@") || slices.ContainsFunc(strings.Split(query, "&"), func(pair string) bool {
		return strings.Contains(pair, "@") && !textParameter.MatchString(pair)
	})
}

// badURL explains a URL that pgx refused. Its words may quote pieces of a broken password, so they are passed on only where they cannot.
func badURL(text string, err error) error {
	if file, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("%w: URL: %w", ErrConfig, file)
	}
	refusal, ok := errors.AsType[*pgconn.ParseConfigError](err)
	if u, bad := url.Parse(text); !ok || bad != nil || u.Host == "" || passwordKey.MatchString(text) || u.Query().Has("password") {
		return errUnreadable
	}
	refusal.ConnString = redact.URL(text)
	return fmt.Errorf("%w: URL: %s", ErrConfig, refusal)
}

// hideParameter replaces the server's refusal of a parameter that stands behind password=. It may be the rest of a password with an & or a space.
func hideParameter(text string, err error) error {
	server, ok := errors.AsType[*pgconn.PgError](err)
	at := passwordKey.FindStringIndex(text)
	if !ok || at == nil || !errors.Is(err, errParameter) {
		return err
	}
	if quoted := strings.Split(server.Message, `"`); len(quoted) > 2 && !strings.Contains(text[at[1]:], quoted[1]) {
		return err
	}
	return fmt.Errorf("%w. It is not shown, because it follows the password and may be part of it. In a password, write %%26 for &", errParameter)
}

// unsupported lists libpq's parameters that pgx lacks, with the values that ask for nothing.
var unsupported = map[string][]string{
	"gssencmode": {"disable", "prefer"}, "gssdelegation": {"0"}, "gsslib": nil, "sslcompression": {"0"}, "sslcrl": nil, "sslcrldir": nil,
	"ssl_min_protocol_version": {"TLSv1", "TLSv1.1", "TLSv1.2"}, "ssl_max_protocol_version": {"TLSv1.3"}, "sslkeylogfile": nil, "requiressl": {"0"},
	"requirepeer": nil, "hostaddr": nil, "load_balance_hosts": {"disable"},
}

// takeClientParameters handles the parameters that libpq reads itself. pgx would send them to the server, which refuses them.
func takeClientParameters(c *pgconn.Config) error {
	params := c.RuntimeParams
	for name, harmless := range unsupported {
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
	return takeKeepalives(c)
}

func takeKeepalives(c *pgconn.Config) error {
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
	dialer := &net.Dialer{KeepAlive: -1}
	if on, said := given["keepalives"]; on != 0 || !said {
		dialer.KeepAliveConfig = net.KeepAliveConfig{
			Enable: true, Count: given["keepalives_count"],
			Idle: time.Duration(given["keepalives_idle"]) * time.Second, Interval: time.Duration(given["keepalives_interval"]) * time.Second,
		}
	}
	c.DialFunc = dialer.DialContext
	return nil
}
