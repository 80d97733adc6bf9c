package postgres

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// Connection errors show the host, port, user, database and parameter names. No part of a badly quoted password may be parsed
// as one of them.
func TestNoPieceOfAPasswordIsReadAsSomethingElse(t *testing.T) {
	t.Parallel()
	for _, form := range []string{
		"postgres://shop:%s@db:5432/shop", "postgresql://shop:%s@db", "postgres://shop:%s@db/shop?sslmode=wrong", "postgres://db/shop?password=%s", "postgres://db?password=%s",
		"postgres://db:5432?password=%s", "postgres://shop@db/shop&password=%s", "host=db password=%s", "host=db user= password=%s", "POSTGRES://shop:%s@db",
	} {
		for _, inner := range []string{"", "@", "#", "/", "%", " ", "?", ":", "@x/", "/@", "@x?a=", "/?a=", "&", ",", "'"} {
			for _, start := range []string{"Hidden", "4711"} {
				text := fmt.Sprintf(form, start+inner+"Secret")
				p, err := parseURL(text)
				shown := fmt.Sprint(err)
				if err == nil {
					c := p.ConnConfig
					shown = fmt.Sprint(c.Host, c.Port, c.User, c.Database, c.RuntimeParams)
				}
				if strings.Contains(shown, start) || strings.Contains(shown, "Secret") {
					t.Errorf("%s shows %s", text, shown)
				}
			}
		}
	}
}

func TestURLsThatPsqlTakes(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"postgres://shop:a%40b%2F@db/shop", "postgres://shop:a#b@db/shop", "postgres://db:5432/shop?user=me@corp&password=a@b", "postgres://me@db/my@shop",
		"postgres://shop:a@db/shop?role=app@project.iam&search_path=app@corp",
		"postgres://db/shop?keepalives=1&keepalives_idle=30&keepalives_interval=5&keepalives_count=3&gssencmode=disable&sslcompression=0",
	} {
		if p, err := parseURL(text); err != nil || p.ConnConfig.Host != "db" || strings.Contains(fmt.Sprint(p.ConnConfig.RuntimeParams), "keepalives") {
			t.Errorf("parseURL(%s): error %v; want the host db, and no keepalives among the server parameters", text, err)
		}
	}
	for _, pair := range []string{"gssencmode=require", "sslcrl=crl.pem", "keepalives_idle=soon"} {
		name, _, _ := strings.Cut(pair, "=")
		if _, err := parseURL("postgres://db/shop?" + pair); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), name) {
			t.Errorf("%s is not refused by name: %v", pair, err)
		}
	}
}

func TestRefusalsNameTheirCause(t *testing.T) {
	t.Parallel()
	unknown := &pgconn.PgError{Severity: "FATAL", Code: "42704", Message: `unrecognized configuration parameter "Secret"`}
	err := classifyError(unknown, true).wrap(unknown)
	if !errors.Is(err, ErrConfig) || errors.Is(err, ErrSchema) || !strings.Contains(redactParameterError("postgres://db?Secret=1&password=a", err).Error(), "Secret") {
		t.Errorf("a misspelt parameter: %v", err)
	}
	if err := redactParameterError("postgres://db?password=a&Secret=1", err); strings.Contains(err.Error(), "Secret") {
		t.Errorf("the rest of a password: %v", err)
	}
	denied := &pgconn.PgError{Severity: "ERROR", Code: "42501", Message: "permission denied for database shop"}
	err = withPrivilegeAdvice(classifyError(denied, false).wrap(denied), "claviger_functions", "shop")
	if !errors.Is(err, ErrSchema) || strings.Contains(err.Error(), "does not fit") || !strings.Contains(err.Error(), `"claviger_functions" authorization "shop"`) {
		t.Errorf("a missing right: %v", err)
	}
}
