//go:build linux

package main

import (
	"bytes"
	"encoding/binary"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/timeservers"
)

// serveUDP answers packets on loopback until the test ends.
func serveUDP(t *testing.T, answer func(request []byte) []byte) *net.UDPAddr {
	conn, err := net.ListenPacket("udp4", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { conn.Close() })
	go func() {
		for request := make([]byte, 1500); ; {
			n, from, err := conn.ReadFrom(request)
			if err != nil {
				return
			}
			conn.WriteTo(answer(request[:n]), from)
		}
	}()
	return conn.LocalAddr().(*net.UDPAddr)
}

func fakeTimeServer(t *testing.T, ahead time.Duration, spoil func([]byte) []byte) string {
	return serveUDP(t, func(request []byte) []byte {
		now := uint64(time.Now().Add(ahead).Unix()-time.Date(1900, 1, 1, 0, 0, 0, 0, time.UTC).Unix()) << 32
		reply := slices.Concat([]byte{4<<3 | 4, 2}, make([]byte, 22), request[40:])
		return spoil(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(reply, now), now))
	}).String()
}

// The keeper has no cards, so it has no default server. Its slew only records.
func TestClockMovesNoFasterThanItsBound(t *testing.T) {
	server := func(ahead time.Duration) string { return fakeTimeServer(t, ahead, bytes.Clone) }
	flipped := func(at int, bits byte) string {
		return fakeTimeServer(t, time.Hour, func(r []byte) []byte { r[at] ^= bits; return r })
	}
	const day = 43200 * time.Millisecond
	for name, c := range map[string]struct {
		servers []string
		want    time.Duration
		fails   bool
	}{
		"an hour ahead":     {[]string{server(time.Hour)}, day, false},
		"an hour behind":    {[]string{server(-time.Hour)}, -day, false},
		"beyond 2036":       {[]string{server(20 * 365 * 24 * time.Hour)}, day, false},
		"one liar of three": {[]string{server(-50 * time.Second), server(time.Hour), server(-50 * time.Second)}, -day, false},
		"two that disagree": {[]string{server(time.Hour), server(-time.Hour)}, 0, false},
		"one broken of two": {[]string{flipped(1, 2), server(time.Hour)}, day, false},
		"off":               {[]string{timeservers.Off}, 0, false},
		"another request":   {[]string{flipped(24, 1)}, 0, true},
		"unsynchronized":    {[]string{flipped(0, 0xc0)}, 0, true},
		"kiss of death":     {[]string{flipped(1, 2)}, 0, true},
		"short":             {[]string{fakeTimeServer(t, time.Hour, func(r []byte) []byte { return r[:47] })}, 0, true},
	} {
		var moved time.Duration
		k := clockKeeper{serversFile: filepath.Join(t.TempDir(), timeservers.File), cardsFolder: t.TempDir(), slew: func(by time.Duration) error { moved += by; return nil }}
		check(t, os.WriteFile(k.serversFile, timeservers.Marshal(c.servers), 0o600))
		err := k.correctDrift(t.Context())
		if inADay := moved * (24 * time.Hour / clockPoll); inADay != c.want || (err != nil) != c.fails {
			t.Errorf("%s: %v in a day, want %v; error %v", name, inADay, c.want, err)
		}
	}
}

// chooseServers only reads files, and asks nobody.
func TestNetworkDriverSelectsTheDefaultTimeServer(t *testing.T) {
	k := clockKeeper{serversFile: filepath.Join(t.TempDir(), timeservers.File), cardsFolder: t.TempDir()}
	check(t, os.MkdirAll(k.cardsFolder+"/eth0/device", 0o700))
	check(t, os.Symlink("../../drivers/ena", k.cardsFolder+"/eth0/device/driver"))
	for content, want := range map[string]string{"": cloudTimeServers["ena"], "off\n": "", "::1\n": "[::1]:123"} {
		check(t, os.WriteFile(k.serversFile, []byte(content), 0o600))
		if got, err := k.chooseServers(); err != nil || strings.Join(got, " ") != want {
			t.Errorf("%q: %q, %v", content, got, err)
		}
	}
}
