package egress

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/allowlist"
	"github.com/claviger/claviger/enclave/functions/internal/weburl"
)

// fetchError returns an error whose reason the script may see.
func fetchError(reason string) error { return &engine.FetchError{Reason: reason} }

// request is the next HTTP request of a fetch. Each redirect updates it.
type request struct {
	method         string
	url            *url.URL // without a fragment
	to             origin   // the origin of url
	redirectedFrom string   // the origin that redirected here, if any
	header         http.Header
	body           []byte
	redirectMode   string
}

func newRequest(r *engine.FetchRequest) (*request, error) {
	method, err := parseMethod(r.Method)
	if err != nil {
		return nil, err
	}
	if len(r.Body) > MaxRequestBody {
		return nil, fetchError("the request's body exceeds 16 MiB")
	}
	q := &request{method: method, body: r.Body, redirectMode: r.Redirect}
	switch r.Redirect {
	case "", "follow", "error", "manual":
	default:
		return nil, fetchError("redirect must be follow, error or manual")
	}
	q.header, err = requestHeader(r.Header)
	if err != nil {
		return nil, err
	}
	q.url, q.to, err = parseURL(nil, r.URL)
	if err != nil {
		return nil, err
	}
	return q, nil
}

// parseMethod normalises a method and refuses those that the Fetch standard forbids.
func parseMethod(method string) (string, error) {
	switch upper := strings.ToUpper(method); upper {
	case "":
		return http.MethodGet, nil
	case "GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS":
		return upper, nil
	case "CONNECT", "TRACE", "TRACK":
		return "", fetchError("the method " + upper + " is not allowed")
	}
	if len(method) > 64 || !httpguts.ValidHeaderFieldName(method) {
		return "", fetchError("the method is not a valid HTTP token")
	}
	return method, nil
}

// reservedHeaders control the connection and the framing of the message, so a script cannot set them. As in browsers, they are
// dropped silently, because ordinary code often sets them. Browsers reserve further headers, such as Cookie and Origin, to
// protect their user's session. There is no such session here, so scripts may set those.
var reservedHeaders = []string{
	"Accept-Charset", "Accept-Encoding", "Connection", "Content-Length", "Expect", "Host", "Http2-Settings", "Keep-Alive",
	"Te", "Trailer", "Transfer-Encoding", "Upgrade", "Via",
}

func requestHeader(list [][2]string) (http.Header, error) {
	h := http.Header{}
	size := 0
	for _, field := range list {
		name := http.CanonicalHeaderKey(field[0])
		value := strings.Trim(field[1], "\t\r\n ")
		size += len(name) + len(value) + 4 // with the colon, the space and CRLF
		if size > MaxRequestHeader {
			return nil, fetchError("the request's headers exceed 32 KiB")
		}
		raw, ok := toBytes(value)
		if !ok || !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(raw) {
			return nil, fetchError("a header's name or value has characters that HTTP does not allow there")
		}
		if !slices.Contains(reservedHeaders, name) && !strings.HasPrefix(name, "Proxy-") {
			h.Add(name, raw)
		}
	}

	for name, value := range map[string]string{"Accept": "*/*", "User-Agent": "claviger"} {
		if _, set := h[name]; !set {
			h.Set(name, value)
		}
	}
	h.Set("Accept-Encoding", "gzip, deflate")
	if _, isRangeRequest := h["Range"]; isRangeRequest {
		h.Set("Accept-Encoding", "identity") // a part of a compressed body does not decompress
	}
	return h, nil
}

// toBytes converts a header value from JavaScript to HTTP, where each code point up to U+00FF becomes one byte. It reports
// false if the text has a higher code point.
func toBytes(text string) (string, bool) {
	raw := make([]byte, 0, len(text))
	for _, r := range text {
		if r > 0xff {
			return "", false
		}
		raw = append(raw, byte(r))
	}
	return string(raw), true
}

// toText is the inverse of toBytes.
func toText(raw string) string {
	text := make([]rune, len(raw))
	for i := range len(raw) {
		text[i] = rune(raw[i])
	}
	return string(text)
}

// parseURL parses a URL as browsers do. The URL must be absolute, unless there is a base.
func parseURL(base *url.URL, text string) (*url.URL, origin, error) {
	if len(text) > MaxURL {
		return nil, origin{}, fetchError("the URL exceeds 8 KiB")
	}
	var parsedBase *weburl.URL
	if base != nil {
		parsedBase, _ = weburl.Parse(base.String(), nil) // base is a result of parseURL, so it is valid
	}
	u, err := weburl.Parse(text, parsedBase)
	if err != nil {
		return nil, origin{}, fetchError("the URL is malformed")
	}
	scheme := strings.TrimSuffix(u.Protocol(), ":")
	if scheme != "https" && scheme != "http" {
		return nil, origin{}, fetchError("the URL is neither https nor http")
	}
	if u.Username() != "" || u.Password() != "" {
		return nil, origin{}, fetchError("the URL has a user name or password: send them in a header")
	}
	to, err := allowlist.ParseOrigin(scheme, u.Host())
	if err != nil {
		return nil, origin{}, fetchError("the URL " + err.Error())
	}

	// Build the URL from the parsed origin, so that the origin that is checked is also the one that is dialled, named to the
	// server, and reported to the script.
	u.Set(weburl.Hash, "") // remove the fragment
	path, query, hasQuery := strings.Cut(strings.TrimPrefix(u.String(), u.Origin()), "?")
	out := &url.URL{Scheme: to.Scheme, Host: to.Authority(), RawPath: escapeForNetURL(path), RawQuery: query, ForceQuery: hasQuery}
	out.Path, err = url.PathUnescape(out.RawPath)
	if err != nil {
		return nil, origin{}, fetchError("the URL is malformed")
	}
	return out, to, nil
}

// escapeForNetURL escapes the characters that browsers leave unescaped in a path, but that package net/url would refuse or
// re-encode. One of them is a percent sign that does not begin an escape.
func escapeForNetURL(path string) string {
	var out strings.Builder
	for i := range len(path) {
		c := path[i]
		strayPercent := c == '%' && !startsWithHexPair(path[i+1:])
		if c == '|' || c == '^' || strayPercent {
			fmt.Fprintf(&out, "%%%02X", c)
		} else {
			out.WriteByte(c)
		}
	}
	return out.String()
}

func startsWithHexPair(s string) bool { return len(s) >= 2 && isHex(s[0]) && isHex(s[1]) }

func isHex(c byte) bool {
	lower := c | 0x20 // this bit makes an ASCII letter lower case
	return (c >= '0' && c <= '9') || (lower >= 'a' && lower <= 'f')
}

// toHTTPRequest builds the request for the transport.
func (q *request) toHTTPRequest(ctx context.Context) (*http.Request, error) {
	r, err := http.NewRequestWithContext(ctx, q.method, "", bytes.NewReader(q.body))
	if err != nil {
		return nil, err
	}
	r.URL = q.url
	r.Host = q.url.Host
	r.Header = q.header.Clone()
	return r, nil
}
