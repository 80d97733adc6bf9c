package sealapi

import (
	"bytes"
	"context"
	"encoding/base64"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/sealing"
)

const (
	binaryType = "application/octet-stream"
	jsonType   = "application/json"

	// maxTokenCalls is how many requests for a token may be waiting for the quote device.
	maxTokenCalls = 32
)

// route describes what a request must contain, and how it is answered.
type route struct {
	hasName           bool // the path continues with /NAME
	hasKey            bool // and then with /KEY?version=N
	hasAdditionalData bool
	hasChallenge      bool // and an audience
	allowsGet         bool
	maxBody           int64
	mediaType         string // of the result
	serve             func(*Server, context.Context, *call) ([]byte, error)
}

var routes = map[string]*route{
	"seal":     {hasName: true, hasAdditionalData: true, maxBody: MaxPlaintext, mediaType: binaryType, serve: (*Server).seal},
	"unseal":   {hasName: true, hasAdditionalData: true, maxBody: MaxBlob, mediaType: binaryType, serve: (*Server).unseal},
	"outdated": {hasName: true, maxBody: MaxBlob, mediaType: jsonType, serve: (*Server).outdated},
	"key":      {hasName: true, hasKey: true, mediaType: binaryType, serve: (*Server).key},
	"ready":    {hasName: true, allowsGet: true, mediaType: jsonType, serve: (*Server).ready},
	"token":    {hasChallenge: true, maxBody: httpserver.Own, mediaType: "application/jwt", serve: (*Server).token},
}

// call has the arguments of one request.
type call struct {
	name           string
	keys           *sealing.Keys
	key            string
	version        uint64
	additionalData []byte
	audience       string
	challenge      string
	body           []byte
}

// parse reads all arguments except the body. The text rest is the path after the route's first word.
func (rt *route) parse(r *http.Request, rest string) (_ *call, err error) {
	isAllowedGet := rt.allowsGet && r.Method == http.MethodGet
	if r.Method != http.MethodPost && !isAllowedGet {
		return nil, refusalf(codeMethod, "use POST, also for a request without a body")
	}
	c := &call{name: rest}
	if rt.hasKey {
		c.name, c.key, _ = strings.Cut(rest, "/")
	}
	if rt.hasName {
		err = sealing.CheckName(c.name)
	} else if rest != "" {
		err = refusalf(codeNotFound, "this route takes no name")
	}
	if err != nil {
		return nil, err
	}
	c.version, err = rt.parseVersion(r.URL.RawQuery)
	if err != nil {
		return nil, err
	}
	if rt.hasChallenge {
		c.audience, c.challenge, err = parseChallenge(r.Header)
		if err != nil {
			return nil, err
		}
	}
	c.additionalData, err = rt.parseAdditionalData(r.Header.Values("Additional-Data"))
	return c, err
}

// parseChallenge reads two headers. The challenge comes from an unauthenticated client, so it must not share the body with the data:
// a separator in it would let that client choose the public key that the token binds.
func parseChallenge(header http.Header) (audience, challenge string, err error) {
	audiences, challenges := header.Values("Token-Audience"), header.Values("Token-Challenge")
	if len(audiences) != 1 || len(challenges) != 1 {
		return "", "", refusalf(codeBadRequest, "send the headers Token-Audience and Token-Challenge, each once")
	}
	return audiences[0], challenges[0], nil
}

// parseVersion refuses any other parameter, because the caller may believe that it has an effect.
func (rt *route) parseVersion(rawQuery string) (uint64, error) {
	if !rt.hasKey {
		if rawQuery != "" {
			return 0, refusalf(codeBadRequest, "this route takes no query; additional data belongs in the header Additional-Data")
		}
		return 0, nil
	}
	query, queryErr := url.ParseQuery(rawQuery)
	version, versionErr := strconv.ParseUint(query.Get("version"), 10, 64)
	if queryErr != nil || versionErr != nil || len(query) != 1 || len(query["version"]) != 1 {
		return 0, refusalf(codeBadRequest, "write key/NAME/KEY?version=N, with no other parameter; the first version is 1")
	}
	return version, nil
}

// parseAdditionalData demands the header even for empty data, because a misspelt header would otherwise bind the blob to nothing.
func (rt *route) parseAdditionalData(values []string) ([]byte, error) {
	const none = "-" // for curl, which drops empty headers
	isEmpty := len(values) == 1 && (values[0] == "" || values[0] == none)
	switch {
	case isEmpty, len(values) == 0 && !rt.hasAdditionalData:
		return nil, nil
	case !rt.hasAdditionalData:
		return nil, refusalf(codeAdditionalData, "only seal and unseal take additional data")
	case len(values) != 1:
		return nil, refusalf(codeAdditionalData,
			"send the header Additional-Data once, with the base64 of what the blob is for, such as a row's id, or with - for nothing")
	}
	data, err := base64.StdEncoding.Strict().DecodeString(values[0])
	if err != nil {
		return nil, refusalf(codeAdditionalData, "the header Additional-Data must be standard base64 with padding, or - for nothing")
	}
	return data, nil
}

func (s *Server) seal(ctx context.Context, c *call) ([]byte, error) {
	blob, err := c.keys.Seal(ctx, c.body, c.additionalData)
	if err != nil {
		return nil, err
	}
	traceBlob(ctx, blob)
	return blob, nil
}

func (s *Server) unseal(ctx context.Context, c *call) ([]byte, error) {
	plaintext, err := c.keys.Unseal(ctx, c.body, c.additionalData)
	if err != nil {
		return nil, err
	}
	traceBlob(ctx, c.body)
	return plaintext, nil
}

func (s *Server) outdated(ctx context.Context, c *call) ([]byte, error) {
	isOutdated, err := c.keys.Outdated(ctx, c.body)
	return strconv.AppendBool(nil, isOutdated), err
}

func (s *Server) key(ctx context.Context, c *call) ([]byte, error) {
	key, err := c.keys.Key(ctx, c.key, c.version)
	if err != nil {
		return nil, err
	}
	traceVersion(ctx, c.version)
	return key, nil
}

func (s *Server) ready(ctx context.Context, c *call) ([]byte, error) {
	return []byte("true"), c.keys.AwaitReady(ctx)
}

func (s *Server) token(ctx context.Context, c *call) ([]byte, error) {
	if !s.tokenCalls.TryAcquire(1) {
		return nil, refusalf(codeBusy, "%d requests for a token are waiting already, and each needs a quote", maxTokenCalls)
	}
	defer s.tokenCalls.Release(1)
	token, err := s.conn.Token(ctx, c.audience, c.challenge, c.body)
	return []byte(token), err
}

// traceBlob adds the key version of a valid blob to the request's audit line.
func traceBlob(ctx context.Context, blob []byte) {
	if !agent.IsTraced(ctx) {
		return
	}
	if header, err := seal.Inspect(bytes.NewReader(blob)); err == nil {
		traceVersion(ctx, header.Version.Counter)
	}
}

func traceVersion(ctx context.Context, version uint64) {
	agent.TraceVersion(ctx, version)
	agent.TraceUncached(ctx) // the keys do not say whether they have asked the cluster
}
