// Package redact keeps the passwords of configured URLs out of logs, errors and status pages.
//
//	u, err := redact.Parse(text)                        // instead of url.Parse, whose errors quote the password
//	log.Info("connecting", "to", redact.URL(text))      // wherever a URL is shown
//	message := redact.Text(err.Error(), text)           // for the error message of a library
//
// People write @, /, ?, # and spaces in passwords without escaping them, so this package does not rely on a URL parser to
// find the password.
package redact

import (
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strconv"
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// mask replaces a hidden part, as in [url.URL.Redacted].
const mask = "xxxxx"

var (
	schemePattern = lazyregexp.New(`^[A-Za-z][A-Za-z0-9+.-]*://`)
	// secretParameter matches the name of a parameter that holds a secret, in a query or in libpq's keyword form.
	secretParameter = lazyregexp.New(`(?i)(password|passwd|pwd|secret|token|[?&][\w-]*(?:sig|signature|credential|key))\s*(=|%3d)`)
	// hostList matches a comma-separated list of hosts with optional numeric ports. Any other text after a colon may be the
	// password of a URL whose host was left out by mistake.
	hostList = lazyregexp.New(`^((\[[^\]]*\]|[^:,\[]*)(:-?[0-9]*)?(,|$))*$`)
	// urlInText matches a URL within a message. Trailing punctuation belongs to the message.
	urlInText = lazyregexp.New(`[A-Za-z][A-Za-z0-9+.-]*://(\\.|[^\s"])*[^\s"':,;.)]`)
)

// URL returns text with its user, password, query and fragment masked. The text need not be a valid URL. If it is unclear
// which part is the password, only the scheme remains.
func URL(text string) string {
	prefix := schemePattern.FindString(text)
	// The result is prefix + rest + suffix. Each step below moves a secret part out of rest, and puts a mask in its place.
	rest := text[len(prefix):]
	if at := endOfUser(rest); at >= 0 {
		if strings.Contains(rest[:at], "?") || secretParameter.MatchString(rest[:at]) { // the @ may be inside a parameter
			return prefix + mask
		}
		prefix += mask + "@"
		rest = rest[at+1:]
	}
	suffix := ""
	if i := strings.IndexAny(rest, "?#"); i >= 0 {
		suffix = rest[i:i+1] + mask
		rest = rest[:i]
	}
	if at := secretParameter.FindStringIndex(rest); at != nil {
		rest = rest[:at[1]] // keep the text up to the parameter's "="
		suffix = mask
	}
	// If what should be the host is not a list of hosts, it may hold the password; see hostList.
	if host, _, _ := strings.Cut(rest, "/"); prefix != "" && !hostList.MatchString(host) {
		return schemePattern.FindString(text) + mask
	}
	return prefix + rest + suffix
}

// endOfUser returns the index of the last @ that may end a user and password, or -1. rest is a URL without its scheme.
func endOfUser(rest string) int {
	at := strings.LastIndexByte(rest, '@')
	if at < 0 || strings.Contains(rest[:at], ":") {
		return at
	}
	// Without a colon there is no password, but the user name may be a token.
	if end := strings.IndexAny(rest, "/?#"); end >= 0 {
		rest = rest[:end]
	}
	return strings.LastIndexByte(rest, '@')
}

// Parse is like [url.Parse], but its errors show no password. It also refuses a URL whose password would be parsed as the host
// or path, such as http://user:12/34@host, because DNS and HTTP errors would show those parts.
func Parse(text string) (*url.URL, error) {
	const advice = "in a password, write %40 for @, %2F for /, %3F for ?, %23 for #, %25 for % and %20 for a space"
	u, err := url.Parse(text)
	shown := URL(text)
	switch {
	case err != nil && shown == text:
		return nil, fmt.Errorf("%.200q is not a valid URL: %w", text, errors.Unwrap(err))
	case err != nil:
		return nil, fmt.Errorf("%.200q is not a valid URL: %s", shown, advice)
	}
	rest := text[len(schemePattern.FindString(text)):]
	if end := strings.IndexAny(rest, "/?#"); u.Host != "" && end >= 0 && endOfUser(rest) > end {
		return nil, fmt.Errorf("%.200q has an @ after its host: %s", shown, advice)
	}
	return u, nil
}

// Text returns a message with the passwords of its URLs masked. It finds a URL that contains a space only if that URL is
// one of knownURLs.
func Text(message string, knownURLs ...string) string {
	for _, text := range knownURLs {
		if hasSecret(text) {
			// The message may show the URL as it is, or escaped as by %q.
			quoted := strconv.Quote(text)
			escaped := quoted[1 : len(quoted)-1] // without the surrounding quotation marks
			message = strings.NewReplacer(text, URL(text), escaped, URL(text)).Replace(message)
		}
	}
	if !strings.Contains(message, "://") {
		return message
	}
	return urlInText.ReplaceAllStringFunc(message, func(text string) string {
		_, rest, _ := strings.Cut(text, "://")
		// Without the scheme, hasSecret ignores a user name that has no password. Such a URL stays readable, as it must in
		// the advice to write postgres://role@host.
		if hasSecret(rest) {
			return URL(text)
		}
		return text
	})
}

// hasSecret reports whether text has a secret parameter or user information. In a text without a scheme, user information
// counts only if it includes a password. Other query parameters may stay in a message.
func hasSecret(text string) bool {
	if secretParameter.MatchString(text) {
		return true
	}
	prefix := schemePattern.FindString(text)
	at := endOfUser(text[len(prefix):])
	return at >= 0 && (prefix != "" || strings.Contains(text[:at], ":"))
}

// Error returns an error whose message is redacted by [Text]. errors.Is and errors.As still find err.
func Error(err error, knownURLs ...string) error {
	if err == nil {
		return nil
	}
	if message := Text(err.Error(), knownURLs...); message != err.Error() {
		return &redactedError{message, err}
	}
	return err
}

type redactedError struct {
	message string
	cause   error
}

func (e *redactedError) Error() string { return e.message }
func (e *redactedError) Unwrap() error { return e.cause }

// Attr is a [slog.HandlerOptions.ReplaceAttr] function that redacts strings and errors with [Text].
func Attr(_ []string, a slog.Attr) slog.Attr {
	switch a.Value.Kind() {
	case slog.KindString:
		a.Value = slog.StringValue(Text(a.Value.String()))
	case slog.KindAny:
		if err, ok := a.Value.Any().(error); ok {
			a.Value = slog.AnyValue(Error(err))
		}
	}
	return a
}
