// Package redact keeps the passwords of configured URLs out of logs, errors and status pages.
//
//	u, err := redact.Parse(text)                        // in place of url.Parse, whose errors quote the password
//	log.Info("connecting", "to", redact.URL(text))      // wherever a URL is shown
//	message := redact.Text(err.Error(), text)           // for the words of a library
//
// People write @, /, ?, # and spaces into passwords without escaping them. So nothing here trusts a parser to find the password.
package redact

import (
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// mask stands for a hidden part, as in [url.URL.Redacted].
const mask = "xxxxx"

var (
	scheme = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9+.-]*://`)
	// A secret as a parameter, in a query or in libpq's keyword form.
	parameter = regexp.MustCompile(`(?i)(password|passwd|pwd|secret|token|[?&][\w-]*(?:sig|signature|credential|key))\s*(=|%3d)`)
	// Hosts with ports that are numbers. Anything else behind a colon may be a password whose host was forgotten.
	hosts = regexp.MustCompile(`^((\[[^\]]*\]|[^:,\[]*)(:-?[0-9]*)?(,|$))*$`)
	// A URL within a message. Punctuation at its end belongs to the message.
	inText = regexp.MustCompile(`[A-Za-z][A-Za-z0-9+.-]*://(\\.|[^\s"])*[^\s"':,;.)]`)
)

// URL returns text without user, password, query and fragment. The text need not be a valid URL.
// Where it is unclear which part is the password, only the scheme stays.
func URL(text string) string {
	prefix := scheme.FindString(text)
	rest := text[len(prefix):]
	if at := endOfUser(rest); at >= 0 {
		if strings.Contains(rest[:at], "?") || parameter.MatchString(rest[:at]) { // the @ may be inside a parameter
			return prefix + mask
		}
		prefix, rest = prefix+mask+"@", rest[at+1:]
	}
	suffix := ""
	if i := strings.IndexAny(rest, "?#"); i >= 0 {
		rest, suffix = rest[:i], rest[i:i+1]+mask
	}
	if at := parameter.FindStringIndex(rest); at != nil {
		rest, suffix = rest[:at[1]], mask
	}
	if host, _, _ := strings.Cut(rest, "/"); prefix != "" && !hosts.MatchString(host) {
		return scheme.FindString(text) + mask
	}
	return prefix + rest + suffix
}

// endOfUser returns the index of the last @ that may end a user and password, or -1. rest is a URL without its scheme.
func endOfUser(rest string) int {
	at := strings.LastIndexByte(rest, '@')
	if at < 0 || strings.Contains(rest[:at], ":") {
		return at
	}
	if end := strings.IndexAny(rest, "/?#"); end >= 0 { // without a colon there is no password, but a token may stand as the user
		rest = rest[:end]
	}
	return strings.LastIndexByte(rest, '@')
}

// Parse is [url.Parse] with errors that show no password. It also refuses a URL whose password would be read as host or path,
// such as http://user:12/34@host. Errors of name lookup and of HTTP would show those parts.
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
	rest := text[len(scheme.FindString(text)):]
	if end := strings.IndexAny(rest, "/?#"); u.Host != "" && end >= 0 && endOfUser(rest) > end {
		return nil, fmt.Errorf("%.200q has an @ after its host: %s", shown, advice)
	}
	return u, nil
}

// Text returns a message without the passwords of the URLs in it. A URL with a space is found only if it is among known.
func Text(message string, known ...string) string {
	for _, text := range known {
		if hasSecret(text) {
			quoted := strconv.Quote(text)
			message = strings.NewReplacer(text, URL(text), quoted[1:len(quoted)-1], URL(text)).Replace(message)
		}
	}
	if !strings.Contains(message, "://") {
		return message
	}
	return inText.ReplaceAllStringFunc(message, func(text string) string {
		_, rest, _ := strings.Cut(text, "://")
		if hasSecret(rest) { // a user alone stays, as in the advice to write postgres://role@host
			return URL(text)
		}
		return text
	})
}

// hasSecret reports whether text has a user or a secret parameter. Other queries may stay in a message.
func hasSecret(text string) bool {
	prefix := scheme.FindString(text)
	at := endOfUser(text[len(prefix):])
	return parameter.MatchString(text) || (at >= 0 && (prefix != "" || strings.Contains(text[:at], ":")))
}

// Error returns an error whose message went through [Text]. errors.Is and errors.As still see err.
func Error(err error, known ...string) error {
	if err == nil {
		return nil
	}
	if message := Text(err.Error(), known...); message != err.Error() {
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

// Attr is a [slog.HandlerOptions.ReplaceAttr] that sends texts and errors through [Text].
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
