//go:build linux

package spiffe

import (
	"bytes"
	"crypto/x509"
	"encoding/binary"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/renewal"
	"github.com/claviger/claviger/cmd/internal/agent/svid"
)

// workloadAPI follows standards/SPIFFE_Workload_API.md and SPIFFE_Workload_Endpoint.md of github.com/spiffe/spiffe.
type workloadAPI struct {
	certificates *renewal.Source
	ioTimeout    time.Duration
	audit        *agent.AuditFile
}

func (api *workloadAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !isGRPC(r) {
		_ = api.recordResponse(r, "the request is not gRPC") // it is refused in any case
		http.Error(w, "this socket serves SPIFFE's Workload API, by gRPC", http.StatusUnsupportedMediaType)
		return
	}
	w.Header().Set("Content-Type", "application/grpc")
	c := &call{w: w, r: r, ioTimeout: api.ioTimeout}
	result := api.serve(c)
	if !c.answered && result != notRecorded {
		_ = api.recordResponse(r, result.message) // it is refused in any case
	}
	c.writeStatus(result)
}

var notRecorded = &status{unavailable, agent.ErrNotRecorded.Error()}

// recordResponse writes a line to the audit file: for a refusal, or for one message of a stream if refusal is empty.
func (api *workloadAPI) recordResponse(r *http.Request, refusal string) error {
	return api.audit.Record(agent.AuditLine{Type: "response", Error: refusal, Request: agent.AuditRequest{
		ID:        agent.RequestID(r.Context()),
		Operation: "read",
		MountType: "spiffe",
		Path:      agent.AuditPath(strings.TrimPrefix(r.URL.Path, "/")),
		Caller:    &r.Context().Value(callerKey{}).(*caller).process,
	}})
}

func (api *workloadAPI) serve(c *call) *status {
	// The standard requires this header as a defense against SSRF: a program that is tricked into sending a request does not set it.
	if !slices.Equal(c.r.Header.Values("workload.spiffe.io"), []string{"true"}) {
		return &status{invalidArgument, "the request lacks the metadata workload.spiffe.io: true"}
	}
	if !c.r.Context().Value(callerKey{}).(*caller).allowed {
		return &status{permissionDenied, "this user is not authorized; use the agent's --spiffe-group to allow a group"}
	}
	if refusal := c.discardRequest(); refusal != nil {
		return refusal
	}
	switch c.r.URL.Path {
	case "/SpiffeWorkloadAPI/FetchX509SVID":
		return api.streamUpdates(c, x509SVIDResponse)
	case "/SpiffeWorkloadAPI/FetchX509Bundles":
		return api.streamUpdates(c, x509BundlesResponse)
	case "/SpiffeWorkloadAPI/FetchJWTBundles":
		return api.streamUpdates(c, jwtBundlesResponse)
	case "/SpiffeWorkloadAPI/FetchJWTSVID", "/SpiffeWorkloadAPI/ValidateJWTSVID":
		return &status{unimplemented, "the agent does not issue JWT-SVIDs; use X.509"}
	}
	return &status{unimplemented, "the agent does not know this method"}
}

// streamUpdates sends the current response, and a new one whenever it changes. Responses are not queued, so a slow reader skips
// to the newest one.
func (api *workloadAPI) streamUpdates(c *call, response func(*svid.SVID) []byte) *status {
	var sent []byte
	for {
		state := api.certificates.Current()
		if state.Refused() {
			return &status{permissionDenied, state.Err.Error()}
		}
		if state.Err != nil {
			return &status{unavailable, state.Err.Error()}
		}
		if message := response(state.SVID); !bytes.Equal(message, sent) {
			sent = message
			if api.recordResponse(c.r, "") != nil {
				return notRecorded
			}
			if err := c.sendMessage(message); err != nil {
				return &status{unavailable, "the caller is not reading responses"}
			}
		}
		select {
		case <-state.Changed:
		case <-c.r.Context().Done():
			return &status{unavailable, "the call has ended"}
		}
	}
}

// x509SVIDResponse encodes the message X509SVIDResponse of workload.proto.
func x509SVIDResponse(s *svid.SVID) []byte {
	return protoField(1, // svids
		protoField(1, []byte(s.ID())),      // spiffe_id
		protoField(2, concatDER(s.Chain)),  // x509_svid
		protoField(3, s.KeyDER()),          // x509_svid_key
		protoField(4, concatDER(s.Bundle)), // bundle
	)
}

// x509BundlesResponse encodes the message X509BundlesResponse. Its field 2 maps trust domains to their CAs. Protobuf
// encodes a map entry as a message with the key in field 1 and the value in field 2.
func x509BundlesResponse(s *svid.SVID) []byte {
	return protoField(2, protoField(1, trustDomain(s)), protoField(2, concatDER(s.Bundle)))
}

// jwtBundlesResponse encodes a JWTBundlesResponse with an empty key set for the trust domain. The agent does not refuse this
// call, because go-spiffe's BundleSource waits for both kinds of bundle.
func jwtBundlesResponse(s *svid.SVID) []byte {
	return protoField(1, protoField(1, trustDomain(s)), protoField(2, []byte(`{"keys":[]}`)))
}

// trustDomain returns the SPIFFE ID of the trust domain, taken from the URI in the leaf certificate.
func trustDomain(s *svid.SVID) []byte { return []byte("spiffe://" + s.Chain[0].URIs[0].Host) }

func concatDER(list []*x509.Certificate) (der []byte) {
	for _, c := range list {
		der = append(der, c.Raw...)
	}
	return der
}

// protoField encodes a length-delimited Protobuf field: a string, bytes, a message or a map entry. The field number must be below
// 16, so that the tag fits into one byte.
func protoField(number byte, parts ...[]byte) []byte {
	const lengthDelimited = 2 // the wire type
	content := slices.Concat(parts...)
	header := binary.AppendUvarint([]byte{number<<3 | lengthDelimited}, uint64(len(content)))
	return append(header, content...)
}
