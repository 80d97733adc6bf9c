//go:build linux

package spiffe

import (
	"bytes"
	"crypto/x509"
	"encoding/binary"
	"net/http"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/renewal"
	"github.com/claviger/claviger/cmd/internal/agent/svid"
)

// workloadAPI follows standards/SPIFFE_Workload_API.md and SPIFFE_Workload_Endpoint.md of github.com/spiffe/spiffe.
type workloadAPI struct {
	certificates *renewal.Source
	patience     time.Duration
}

func (api *workloadAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !isGRPC(r) {
		http.Error(w, "this socket serves SPIFFE's Workload API, by gRPC", http.StatusUnsupportedMediaType)
		return
	}
	w.Header().Set("Content-Type", "application/grpc")
	c := &call{w: w, r: r, patience: api.patience}
	c.end(api.serve(c))
}

func (api *workloadAPI) serve(c *call) *status {
	// A program that is tricked into a request does not set this header.
	if !slices.Equal(c.r.Header.Values("workload.spiffe.io"), []string{"true"}) {
		return &status{invalidArgument, "the request lacks the metadata workload.spiffe.io: true"}
	}
	if !c.r.Context().Value(callerKey{}).(*caller).allowed {
		return &status{permissionDenied, "this user is not authorized; use the agent's --spiffe-group to allow a group"}
	}
	if refusal := c.receive(); refusal != nil {
		return refusal
	}
	switch c.r.URL.Path {
	case "/SpiffeWorkloadAPI/FetchX509SVID":
		return api.stream(c, x509SVIDResponse)
	case "/SpiffeWorkloadAPI/FetchX509Bundles":
		return api.stream(c, x509BundlesResponse)
	case "/SpiffeWorkloadAPI/FetchJWTBundles":
		return api.stream(c, jwtBundlesResponse)
	case "/SpiffeWorkloadAPI/FetchJWTSVID", "/SpiffeWorkloadAPI/ValidateJWTSVID":
		return &status{unimplemented, "the agent does not issue JWT-SVIDs; use X.509"}
	}
	return &status{unimplemented, "the agent does not know this method"}
}

// stream sends at once, and again at each change. It has no queue: a slow reader gets the newest answer next.
func (api *workloadAPI) stream(c *call, response func(*svid.SVID) []byte) *status {
	for sent := []byte(nil); ; {
		now := api.certificates.Current()
		if now.Refused() {
			return &status{permissionDenied, now.Err.Error()}
		}
		if now.Err != nil {
			return &status{unavailable, now.Err.Error()}
		}
		if message := response(now.SVID); !bytes.Equal(message, sent) {
			if sent = message; c.send(message) != nil {
				return &status{unavailable, "the caller is not reading responses"}
			}
		}
		select {
		case <-now.Changed:
		case <-c.r.Context().Done():
			return &status{unavailable, "the call has ended"}
		}
	}
}

func x509SVIDResponse(s *svid.SVID) []byte {
	return field(1, field(1, []byte(s.ID())), field(2, concatDER(s.Chain)), field(3, s.KeyDER()), field(4, concatDER(s.Bundle)))
}

func x509BundlesResponse(s *svid.SVID) []byte {
	return field(2, field(1, trustDomain(s)), field(2, concatDER(s.Bundle)))
}

// jwtBundlesResponse says that no key signs JWTs in this trust domain. It is no refusal, because go-spiffe's BundleSource waits for both
// kinds of bundle.
func jwtBundlesResponse(s *svid.SVID) []byte {
	return field(1, field(1, trustDomain(s)), field(2, []byte(`{"keys":[]}`)))
}

func trustDomain(s *svid.SVID) []byte { return []byte("spiffe://" + s.Chain[0].URIs[0].Host) }

func concatDER(list []*x509.Certificate) (der []byte) {
	for _, c := range list {
		der = append(der, c.Raw...)
	}
	return der
}

// field encodes a Protobuf field with a length: a string, bytes, a message or an entry of a map. The number is below 16.
func field(number byte, parts ...[]byte) []byte {
	content := slices.Concat(parts...)
	return append(binary.AppendUvarint([]byte{number<<3 | 2}, uint64(len(content))), content...)
}
