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
	"github.com/claviger/claviger/enclave/functions/engine/weburl"
	"github.com/claviger/claviger/enclave/functions/internal/allowlist"
)

func refuse(reason string) error { return &engine.FetchError{Reason: reason} }

// request is what is left to do of a fetch: redirects change it.
type request struct {
	method string
	url    *url.URL // without a fragment
	to     origin
	from   string // which origin redirected here, if one did
	header http.Header
	body   []byte
	mode   string
}

func newRequest(r *engine.FetchRequest) (*request, error) {
	method, err := parseMethod(r.Method)
	if err != nil {
		return nil, err
	}
	if len(r.Body) > MaxRequestBody {
		return nil, refuse("the request's body exceeds 16 MiB")
	}
	q := &request{method: method, body: r.Body, mode: r.Redirect}
	switch r.Redirect {
	case "", "follow", "error", "manual":
	default:
		return nil, refuse("redirect must be follow, error or manual")
	}
	if q.header, err = requestHeader(r.Header); err != nil {
		return nil, err
	}
	if q.url, q.to, err = parseURL(nil, r.URL); err != nil {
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
		return "", refuse("the method " + upper + " is not allowed")
	}
	if len(method) > 64 || !httpguts.ValidHeaderFieldName(method) {
		return "", refuse("the method is not a valid HTTP token")
	}
	return method, nil
}

// own are the headers that make up the connection and the message, which are not the
// script's. As in browsers they are left out without a word, since code sets them in
// good faith. What browsers keep for themselves beyond that, such as Cookie and Origin,
// guards their user's session; there is none here.
var own = []string{
	"Accept-Charset", "Accept-Encoding", "Connection", "Content-Length", "Expect", "Host", "Http2-Settings", "Keep-Alive",
	"Te", "Trailer", "Transfer-Encoding", "Upgrade", "Via",
}

func requestHeader(list [][2]string) (http.Header, error) {
	h := http.Header{}
	size := 0
	for _, field := range list {
		name, value := http.CanonicalHeaderKey(field[0]), strings.Trim(field[1], "\t\r\n ")
		if size += len(name) + len(value) + 4; size > MaxRequestHeader {
			return nil, refuse("the request's headers exceed 32 KiB")
		}
		raw, ok := toBytes(value)
		if !ok || !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(raw) {
			return nil, refuse("a header's name or value has characters that HTTP does not allow there")
		}
		if !slices.Contains(own, name) && !strings.HasPrefix(name, "Proxy-") {
			h.Add(name, raw)
		}
	}
	for name, value := range map[string]string{"Accept": "*/*", "User-Agent": "claviger"} {
		if _, set := h[name]; !set {
			h.Set(name, value)
		}
	}
	h.Set("Accept-Encoding", "gzip, deflate")
	if _, part := h["Range"]; part {
		h.Set("Accept-Encoding", "identity") // a part of a compressed body does not decompress
	}
	return h, nil
}

// toBytes and toText convert between HTTP's bytes and JavaScript's code points, which
// are the same numbers.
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

func toText(raw string) string {
	text := make([]rune, len(raw))
	for i := range len(raw) {
		text[i] = rune(raw[i])
	}
	return string(text)
}

// parseURL reads an absolute URL, or with a base any reference, as browsers do.
func parseURL(base *url.URL, text string) (*url.URL, origin, error) {
	if len(text) > MaxURL {
		return nil, origin{}, refuse("the URL exceeds 8 KiB")
	}
	var from *weburl.URL
	if base != nil {
		from, _ = weburl.Parse(base.String(), nil) // it was read here
	}
	u, err := weburl.Parse(text, from)
	if err != nil {
		return nil, origin{}, refuse("the URL is malformed")
	}
	scheme := strings.TrimSuffix(u.Protocol(), ":")
	if scheme != "https" && scheme != "http" {
		return nil, origin{}, refuse("the URL is neither https nor http")
	}
	if u.Username() != "" || u.Password() != "" {
		return nil, origin{}, refuse("the URL has a user name or password: send them in a header")
	}
	to, err := allowlist.ParseOrigin(scheme, u.Host())
	if err != nil {
		return nil, origin{}, refuse("the URL " + err.Error())
	}
	u.Set(weburl.Hash, "")
	path, query, hasQuery := strings.Cut(strings.TrimPrefix(u.String(), u.Origin()), "?")
	// What is checked is what is dialled, named to the server, and told to the script.
	out := &url.URL{Scheme: to.Scheme, Host: to.Authority(), RawPath: strict(path), RawQuery: query, ForceQuery: hasQuery}
	if out.Path, err = url.PathUnescape(out.RawPath); err != nil {
		return nil, origin{}, refuse("the URL is malformed")
	}
	return out, to, nil
}

// strict escapes what browsers leave in a path, a percent sign that begins no escape among it: package url would refuse it, or
// write it in its own way.
func strict(path string) string {
	var out strings.Builder
	for i := range len(path) {
		switch c := path[i]; {
		case c == '|' || c == '^' || (c == '%' && !(i+2 < len(path) && isHex(path[i+1]) && isHex(path[i+2]))):
			fmt.Fprintf(&out, "%%%02X", c)
		default:
			out.WriteByte(c)
		}
	}
	return out.String()
}

func isHex(c byte) bool { return (c >= '0' && c <= '9') || (c|0x20 >= 'a' && c|0x20 <= 'f') }

// http makes the request for the transport.
func (q *request) http(ctx context.Context) (*http.Request, error) {
	r, err := http.NewRequestWithContext(ctx, q.method, "", bytes.NewReader(q.body))
	if err != nil {
		return nil, err
	}
	r.URL, r.Host, r.Header = q.url, q.url.Host, q.header.Clone()
	return r, nil
}
