package postgres

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgpassfile"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// The host chooses the URL and runs the server, so whatever pgx reads for a connection can reach the host. This file
// therefore lets pgx open no file at all, and reads those that the URL names from the host's own folder.

var (
	// plainParameters name no file. They are allowed, like fileParameters and the harmless values of unsupportedParameters.
	plainParameters = strings.Fields(`host port user password dbname database connect_timeout target_session_attrs
		ssl sslmode sslcertmode sslnegotiation sslsni channel_binding require_auth min_protocol_version max_protocol_version
		keepalives keepalives_idle keepalives_interval keepalives_count application_name fallback_application_name
		options role search_path default_query_exec_mode statement_cache_capacity description_cache_capacity
		pool_max_conns pool_min_conns pool_min_idle_conns pool_max_conn_lifetime pool_max_conn_lifetime_jitter
		pool_max_conn_idle_time pool_health_check_period pool_ping_timeout`)
	fileParameters = []string{"passfile", "sslcert", "sslkey", "sslrootcert"}
	// fileVariables name files for pgx. They are refused, because ignoring PGSSLROOTCERT would silently skip a verification.
	fileVariables = []string{"PGPASSFILE", "PGSERVICE", "PGSERVICEFILE", "PGSSLCERT", "PGSSLKEY", "PGSSLROOTCERT"}
)

const maxHostFile = 1 << 20 // bytes

// parseUntrustedURL is parseURL for a URL that may name only files in dir.
func parseUntrustedURL(text, dir string) (*pgxpool.Config, error) {
	for _, name := range fileVariables {
		if os.Getenv(name) != "" {
			return nil, fmt.Errorf("%w: %s is not supported, because it names a file: unset it, and use a parameter of the URL", ErrConfig, name)
		}
	}
	base, pairs, err := splitURL(text)
	if err != nil {
		return nil, err
	}
	files := hostFiles{dir: dir, names: map[string]string{}}
	pairs, err = files.takeFrom(pairs)
	if err != nil {
		return nil, err
	}
	p, err := parseURL(base + "?" + strings.Join(pairs, "&"))
	if err != nil {
		return nil, err
	}
	if err := errors.Join(files.applyPassword(&p.ConnConfig.Config), files.applyTLS(&p.ConnConfig.Config)); err != nil {
		return nil, fmt.Errorf("%w: URL: %w", ErrConfig, err)
	}
	return p, nil
}

// splitURL cuts a URL into its query's key=value pairs and the rest, where pgx would. It refuses parameters that are not listed.
func splitURL(text string) (base string, pairs []string, err error) {
	scheme, rest, _ := strings.Cut(text, "://")
	if (scheme != "postgres" && scheme != "postgresql") || misplacesPassword(text) {
		return "", nil, errInvalidURL
	}
	if i := strings.IndexAny(rest, "@/"); i >= 0 && rest[i] == '@' {
		rest = rest[i+1:]
	}
	address, query, _ := strings.Cut(rest, "?")
	if strings.LastIndex(address, "[") > strings.LastIndex(address, "]") {
		return "", nil, errInvalidURL // pgx would read an IPv6 address beyond the ?
	}
	base = text[:len(text)-len(rest)] + address

	followsPassword := false
	for pair := range strings.FieldsFuncSeq(query, func(r rune) bool { return r == '&' }) {
		key, _, _ := strings.Cut(pair, "=")
		_, known := unsupportedParameters[key]
		switch {
		case known || slices.Contains(plainParameters, key) || slices.Contains(fileParameters, key):
			pairs = append(pairs, pair)
		case followsPassword: // the key may be the rest of the password
			return "", nil, fmt.Errorf("%w: URL: a parameter after the password is not allowed. In a password, write %%26 for &", ErrConfig)
		default:
			return "", nil, fmt.Errorf("%w: URL: the parameter %.40q is not allowed: see docs/reference/configuration.md#postgresql", ErrConfig, key)
		}
		followsPassword = followsPassword || key == "password"
	}
	return base, pairs, nil
}

// hostFiles are the files that a URL names.
type hostFiles struct {
	dir   string
	names map[string]string // by parameter
}

// takeFrom notes the files that a query names, and returns a query with which pgx opens none. The last value of a parameter
// counts, and an empty value also replaces a default file such as ~/.pgpass.
func (f hostFiles) takeFrom(pairs []string) ([]string, error) {
	mode := os.Getenv("PGSSLMODE")
	for _, pair := range pairs {
		key, escaped, _ := strings.Cut(pair, "=")
		value, err := url.PathUnescape(strings.Trim(escaped, " "))
		switch {
		case err != nil:
			return nil, errInvalidURL
		case slices.Contains(fileParameters, key):
			f.names[key] = value
		case key == "sslmode":
			mode = value
		case pair == "ssl=true", pair == "sslnegotiation=direct" && (mode == "" || mode == "prefer"):
			mode = "require"
		}
	}
	for _, key := range fileParameters {
		pairs = append(pairs, key+"=")
	}
	if f.names["sslrootcert"] == "system" {
		delete(f.names, "sslrootcert")
		pairs = append(pairs, "sslrootcert=system")
	}
	if f.names["sslrootcert"] != "" && mode == "require" { // libpq verifies the server then
		pairs = append(pairs, "sslmode=verify-ca")
	}
	return pairs, nil
}

// read returns the content of a parameter's file, which must be a regular file directly in the folder. It does without
// os.Root, which fails under EGo.
func (f hostFiles) read(parameter string) ([]byte, error) {
	name := filepath.Clean(f.names[parameter])
	if filepath.IsAbs(name) {
		if dir, err := filepath.Abs(f.dir); err == nil && dir == filepath.Dir(name) {
			name = filepath.Base(name)
		}
	}
	if f.dir == "" {
		return nil, fmt.Errorf("%s names a file, but Config.Dir is not set", parameter)
	}
	if name != filepath.Base(name) || !filepath.IsLocal(name) {
		return nil, fmt.Errorf("%s must name a file directly in %s: move the file there", parameter, f.dir)
	}
	path := filepath.Join(f.dir, name)
	entry, err := os.Lstat(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", parameter, err)
	}
	errLink := fmt.Errorf("%s: %s must be a regular file, and not a link", parameter, path)
	if !entry.Mode().IsRegular() {
		return nil, errLink
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", parameter, err)
	}
	defer file.Close()
	if opened, err := file.Stat(); err != nil || !os.SameFile(entry, opened) { // the host may have replaced it since
		return nil, errLink
	}
	return io.ReadAll(io.LimitReader(file, maxHostFile))
}

func (f hostFiles) applyPassword(c *pgconn.Config) error {
	if f.names["passfile"] == "" || c.Password != "" {
		return nil
	}
	text, err := f.read("passfile")
	if err != nil {
		return err
	}
	passwords, err := pgpassfile.ParsePassfile(bytes.NewReader(text))
	if err != nil {
		return fmt.Errorf("passfile: %w", err)
	}
	host := c.Host
	if network, _ := pgconn.NetworkAddress(c.Host, c.Port); network == "unix" {
		host = "localhost"
	}
	c.Password = passwords.FindPassword(host, strconv.Itoa(int(c.Port)), c.Database, c.User)
	return nil
}

// applyTLS gives the CAs and the client's certificate to each server that is tried with TLS.
func (f hostFiles) applyTLS(c *pgconn.Config) error {
	configs := []*tls.Config{c.TLSConfig}
	for _, fallback := range c.Fallbacks {
		configs = append(configs, fallback.TLSConfig)
	}
	for _, config := range configs {
		if config == nil {
			continue
		}
		if f.names["sslrootcert"] != "" {
			text, err := f.read("sslrootcert")
			if err != nil {
				return err
			}
			config.RootCAs = x509.NewCertPool()
			if !config.RootCAs.AppendCertsFromPEM(text) {
				return errors.New("sslrootcert: the file has no certificate")
			}
		}
		if f.names["sslcert"] != "" || f.names["sslkey"] != "" {
			if _, err := f.readCertificate(nil); err != nil {
				return err
			}
			config.GetClientCertificate = f.readCertificate // for each connection, so that the files can be renewed
		}
	}
	return nil
}

func (f hostFiles) readCertificate(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	if f.names["sslcert"] == "" || f.names["sslkey"] == "" {
		return nil, errors.New("give both sslcert and sslkey")
	}
	chain, chainErr := f.read("sslcert")
	key, keyErr := f.read("sslkey")
	if err := errors.Join(chainErr, keyErr); err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, fmt.Errorf("sslcert and sslkey: %w", err)
	}
	return &pair, nil
}
