package sealapi

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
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
	textType   = "text/plain"

	// maxTokenCalls is how many requests for a token may be waiting for the quote device.
	maxTokenCalls = 32
)

// route describes what a request must contain, and how it is answered.
type route struct {
	hasName           bool   // the path continues with /NAME
	item              string // what follows that in the path, if anything: KEY, ADDRESS, STATE or ID
	parameter         string // the only one in the query, if any
	hasAdditionalData bool
	hasChallenge      bool // and an audience
	allowsGet         bool
	maxBody           int64
	mediaType         string // of the result

	serve func(*Server, context.Context, *call) ([]byte, error)
	// A body that exceeds httpserver.Own needs shared memory, which a call should not hold while it waits for the cluster. So one of
	// these applies to a route that takes such a body.
	await       func(*Server, context.Context, *call) error // waits for the cluster before serve, with only the start of the body
	ignoresRest bool                                        // serve needs only the start

	feedsStream bool // await runs for a small body too
}

var routes = map[string]*route{
	"seal": {hasName: true, hasAdditionalData: true, maxBody: MaxPlaintext, mediaType: binaryType,
		serve: (*Server).seal, await: (*Server).awaitSealing},
	"unseal": {hasName: true, hasAdditionalData: true, maxBody: MaxBlob, mediaType: binaryType,
		serve: (*Server).unseal, await: (*Server).awaitOpening},
	"outdated": {hasName: true, maxBody: MaxBlob, mediaType: jsonType, serve: (*Server).outdated, ignoresRest: true},
	"key":      {hasName: true, item: "KEY", parameter: "version", mediaType: binaryType, serve: (*Server).key},
	"ready":    {hasName: true, allowsGet: true, mediaType: jsonType, serve: (*Server).ready},
	"token":    {hasChallenge: true, maxBody: httpserver.Own, mediaType: "application/jwt", serve: (*Server).token},

	"sign": {hasName: true, item: "KEY", maxBody: httpserver.Own, mediaType: "application/jose", serve: (*Server).sign},
	"decrypt": {hasName: true, item: "KEY", maxBody: MaxBlob, mediaType: binaryType,
		serve: (*Server).decrypt, await: (*Server).awaitDecrypting},
	"encrypt": {hasName: true, item: "ADDRESS", maxBody: MaxPlaintext, mediaType: binaryType,
		serve: (*Server).encrypt, await: (*Server).awaitEncrypting},
	"identity":  {hasName: true, item: "KEY", parameter: "version", mediaType: textType, serve: (*Server).identity},
	"recipient": {hasName: true, item: "ADDRESS", mediaType: textType, serve: (*Server).recipient},
	"jwks":      {hasName: true, item: "ADDRESS", mediaType: jsonType, serve: (*Server).jwks},

	"read-state":    {hasName: true, item: "STATE", maxBody: sealing.MaxStateBlob, mediaType: binaryType, serve: (*Server).readState},
	"prepare-state": {hasName: true, item: "STATE", parameter: "after", maxBody: sealing.MaxState, mediaType: binaryType, serve: (*Server).prepareState},
	"commit-state":  {hasName: true, item: "STATE", maxBody: sealing.MaxStateBlob, mediaType: binaryType, serve: (*Server).commitState},

	"seal-stream":   {hasName: true, hasAdditionalData: true, maxBody: httpserver.Own, mediaType: textType, serve: (*Server).sealStream},
	"unseal-stream": {hasName: true, hasAdditionalData: true, maxBody: httpserver.Own, mediaType: textType, serve: (*Server).unsealStream},
	"stream": {hasName: true, item: "ID", parameter: "offset", maxBody: MaxPlaintext, mediaType: binaryType,
		serve: (*Server).continueStream, await: (*Server).awaitStream, feedsStream: true},
	"stream-end": {hasName: true, item: "ID", parameter: "offset", mediaType: binaryType,
		serve: (*Server).endStream, await: (*Server).awaitStream, feedsStream: true},
}

// call has the arguments of one request.
type call struct {
	name           string
	keys           *sealing.Keys
	item           string
	number         uint64         // the parameter version or offset
	after          sealing.Digest // the parameter after
	additionalData []byte
	audience       string
	challenge      string
	body           []byte // for route.await and with route.ignoresRest, at most its first httpserver.Own bytes

	stream          *stream // which the call has taken
	streamContinues bool    // if the reply arrives
}

// parse reads all arguments except the body. The text rest is the path after the route's first word.
func (rt *route) parse(r *http.Request, rest string) (_ *call, err error) {
	isAllowedGet := rt.allowsGet && r.Method == http.MethodGet
	if r.Method != http.MethodPost && !isAllowedGet {
		return nil, refusalf(codeMethod, "use POST, also for a request without a body")
	}
	c := &call{name: rest}
	if rt.item != "" {
		c.name, c.item, _ = strings.Cut(rest, "/")
	}
	if rt.hasName {
		err = sealing.CheckName(c.name)
	} else if rest != "" {
		err = refusalf(codeNotFound, "this route takes no name")
	}
	if err != nil {
		return nil, err
	}
	if err := rt.parseQuery(r.URL.RawQuery, c); err != nil {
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

// parameterHelp says what to write for each parameter.
var parameterHelp = map[string]string{
	"version": "?version=N, with no other parameter; the first version is 1",
	"offset":  "?offset=N, with no other parameter; N is the number of bytes that you have sent before",
	"after":   "?after=HASH, with no other parameter; HASH is the SHA-256 of the blob that you have read, in hexadecimal",
}

// parseQuery refuses any other parameter than the route's, because the caller may believe that it has an effect.
func (rt *route) parseQuery(rawQuery string, c *call) error {
	if rt.parameter == "" {
		if rawQuery != "" {
			return refusalf(codeBadRequest, "this route takes no query; additional data belongs in the header Additional-Data")
		}
		return nil
	}
	query, queryErr := url.ParseQuery(rawQuery)
	value := query.Get(rt.parameter)
	var valueErr error
	if rt.parameter == "after" {
		c.after, valueErr = parseDigest(value)
	} else {
		c.number, valueErr = strconv.ParseUint(value, 10, 64)
	}
	if queryErr != nil || valueErr != nil || len(query) != 1 || len(query[rt.parameter]) != 1 {
		return refusalf(codeBadRequest, "end the path with NAME/%s%s", rt.item, parameterHelp[rt.parameter])
	}
	return nil
}

func parseDigest(text string) (digest sealing.Digest, err error) {
	if len(text) != hex.EncodedLen(len(digest)) {
		return digest, hex.ErrLength
	}
	_, err = hex.Decode(digest[:], []byte(text))
	return digest, err
}

// parseAdditionalData demands the header even for empty data, because a misspelt header would otherwise bind the blob to nothing.
func (rt *route) parseAdditionalData(values []string) ([]byte, error) {
	const none = "-" // for curl, which drops empty headers
	isEmpty := len(values) == 1 && (values[0] == "" || values[0] == none)
	switch {
	case isEmpty, len(values) == 0 && !rt.hasAdditionalData:
		return nil, nil
	case !rt.hasAdditionalData:
		return nil, refusalf(codeAdditionalData, "only seal, unseal and the start of their streams take additional data")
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

func (s *Server) awaitSealing(ctx context.Context, c *call) error {
	_, err := c.keys.Seal(ctx, nil, c.additionalData)
	return err
}

func (s *Server) awaitOpening(ctx context.Context, c *call) error {
	_, err := c.keys.Reader(ctx, bytes.NewReader(c.body), c.additionalData)
	return err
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
	key, err := c.keys.Key(ctx, c.item, c.number)
	if err != nil {
		return nil, err
	}
	traceVersion(ctx, c.number)
	return key, nil
}

func (s *Server) readState(ctx context.Context, c *call) ([]byte, error) {
	return c.keys.OpenState(ctx, c.item, c.body)
}

func (s *Server) prepareState(ctx context.Context, c *call) ([]byte, error) {
	return c.keys.PrepareState(ctx, c.item, c.after, c.body)
}

func (s *Server) commitState(ctx context.Context, c *call) ([]byte, error) {
	if len(c.body) == 0 {
		return nil, refusalf(codeBadRequest, "send the blob that prepare-state has returned")
	}
	return c.keys.CommitState(ctx, c.item, c.body)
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
