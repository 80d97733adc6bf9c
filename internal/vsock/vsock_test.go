package vsock

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
)

func TestParsePorts(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]Ports{"": {}, "a:7201=8001, [::1]:7201=70000": {"a:7201": 8001, "[::1]:7201": 70000}} {
		if got, err := ParsePorts(text); err != nil || !maps.Equal(got, want) {
			t.Errorf("ParsePorts(%q) = %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"8001", "a:1", "a=1", "a:1=0", "a:1=-1", "a:1=4294967295", "a:1=4294967296", "a:1=1,a:1=2"} {
		if _, err := ParsePorts(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

type teeOfKind struct {
	enclave.TEE
	kind enclave.Kind
}

func (t teeOfKind) Kind() enclave.Kind { return t.kind }

func TestRoute(t *testing.T) {
	t.Parallel()
	var dialed []uint32
	parent := func(_ context.Context, port uint32) (net.Conn, error) {
		dialed = append(dialed, port)
		return nil, syscall.ECONNRESET
	}
	ports := Ports{"a:1": 8001, "b:1": 8002}
	place := &platform.Place{TEE: teeOfKind{kind: enclave.NitroTPM}, Cluster: &clusterfile.File{Endpoints: []string{"old:1"}}}
	if err := ports.Route(place, parent); err == nil || place.Dial != nil {
		t.Errorf("outside an enclave: %v", err)
	}
	place.TEE = teeOfKind{kind: enclave.Nitro}
	if err := ports.Route(place, parent); err != nil || !slices.Equal(place.Cluster.Endpoints, []string{"a:1", "b:1"}) {
		t.Fatalf("after Route, endpoints = %v, %v; want [a:1 b:1]", place.Cluster.Endpoints, err)
	}
	if _, err := place.Dial(t.Context(), "tcp", "b:1"); !errors.Is(err, syscall.ECONNRESET) || !strings.Contains(err.Error(), "port 8002 of the parent") {
		t.Errorf("a port that nobody forwards: %v", err)
	}
	if _, err := place.Dial(t.Context(), "tcp", "c:1"); err == nil || !strings.Contains(err.Error(), "no vsock port is configured for the node c:1") {
		t.Errorf("a new member: %v", err)
	}
	if !slices.Equal(dialed, []uint32{8002}) {
		t.Errorf("dialed %v", dialed)
	}
}
