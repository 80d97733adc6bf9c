package node

import (
	"encoding/binary"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/atlength"
	"github.com/claviger/claviger/kds/api"
)

// stalledStreams is what a client of HTTP/2 sends that opens all streams, and gives the server no window for answers.
func stalledStreams(method, path string, body int) []byte {
	const data, headers, settings, endStream, endHeaders = 0, 1, 4, 1, 4
	out := []byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	frame := func(kind, flags byte, stream uint32, contents []byte) {
		out = append(binary.BigEndian.AppendUint32(out, uint32(len(contents))<<8|uint32(kind)), flags)
		out = append(binary.BigEndian.AppendUint32(out, stream), contents...)
	}
	frame(settings, 0, 0, []byte{0, 4, 0, 0, 0, 0})
	var block []byte
	for _, field := range [][2]string{{":method", method}, {":scheme", "https"}, {":authority", "node"}, {":path", path}} {
		block = append(append(block, 0, byte(len(field[0]))), field[0]...)
		block = append(append(block, byte(len(field[1]))), field[1]...)
	}
	for i := range uint32(ratls.MaxHTTPStreams) {
		if body == 0 {
			frame(headers, endHeaders|endStream, 2*i+1, block)
			continue
		}
		frame(headers, endHeaders, 2*i+1, block)
		frame(data, 0, 2*i+1, make([]byte, body))
	}
	return out
}

// 2,000 connections without evidence stay silent, leave answers unread, or send parts of bodies. An app gets its keys all the while.
// The memory is that of the whole process, so it includes the clients.
func TestANodeAmongStrangers(t *testing.T) {
	atlength.Release(t)
	const strangers, most = 2000, 512 << 20
	s := newSite(t)
	addr := s.start("a")[0].APIAddr()
	app := s.framed(addr, s.verify())
	ask := func() time.Duration {
		begun := time.Now()
		if _, err := app.ask(t.Context(), api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256"}); err != nil {
			t.Error(err)
		}
		return time.Since(begun)
	}
	var all sync.WaitGroup
	for range 32 { // a full page of leaves
		all.Go(func() {
			for range api.MaxLeaves / 32 {
				ask()
			}
		})
	}
	all.Wait()

	abuses := [][]byte{
		[]byte("POST /v1/attest HTTP/1.1\r\nHost: node\r\nContent-Length: 200000\r\n\r\n{"),
		stalledStreams("GET", "/v1/log/leaves/0", 0),
		stalledStreams("GET", "/nothing", 0),
		stalledStreams("POST", "/v1/admin/statements", 512),
		nil,
	}
	var begun, connected atomic.Int64
	for range 8 {
		all.Go(func() {
			for n := begun.Add(1); n <= strangers; n = begun.Add(1) {
				if c, err := s.withoutEvidence(protocolApp)(t.Context(), "tcp", addr); err == nil {
					connected.Add(1)
					_, _ = c.Write(abuses[int(n)%len(abuses)]) // the node may hang up
				}
			}
		})
	}
	var peak uint64
	var times []time.Duration
	for begun.Load() <= strangers {
		times = append(times, ask())
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		peak = max(peak, m.HeapInuse+m.StackInuse)
	}
	all.Wait()
	slices.Sort(times)
	t.Logf("%d strangers: at most %d MiB of heap and stacks; %d keys, median %v, p99 %v", connected.Load(), peak>>20, len(times), times[len(times)/2], times[len(times)*99/100])
	if connected.Load() < strangers*9/10 || peak > most {
		t.Errorf("want nearly %d strangers and at most %d MiB", strangers, most>>20)
	}
}
