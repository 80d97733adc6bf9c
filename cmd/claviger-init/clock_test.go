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
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/timeservers"
)

// serveUDP answers packets on loopback until the test ends.
func serveUDP(t *testing.T, answer func(request []byte) []byte) *net.UDPAddr {
	conn, err := net.ListenPacket("udp4", "127.0.0.1:0")
	failOnError(t, err)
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

// fakeTimeServer starts an NTP server whose clock is ahead by the given time. The function spoil can alter each reply.
func fakeTimeServer(t *testing.T, ahead time.Duration, spoil func([]byte) []byte) string {
	return serveUDP(t, func(request []byte) []byte {
		now := uint64(time.Now().Add(ahead).Unix()-time.Date(1900, 1, 1, 0, 0, 0, 0, time.UTC).Unix()) << 32
		reply := slices.Concat([]byte{4<<3 | 4, 2}, make([]byte, 22), request[40:])
		return spoil(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(reply, now), now))
	}).String()
}

// recordingKeeper returns a keeper that adds its corrections to moved instead of changing the clock. It has no network cards, and so
// no default server.
func recordingKeeper(t *testing.T, moved *time.Duration, servers ...string) *clockKeeper {
	k := &clockKeeper{
		serversFile: filepath.Join(t.TempDir(), timeservers.File),
		cardsFolder: t.TempDir(),
		slew: func(by time.Duration) error {
			*moved += by
			return nil
		},
	}
	failOnError(t, os.WriteFile(k.serversFile, timeservers.Marshal(servers), 0o600))
	return k
}

// kissingServer answers every request with an NTP kiss-o'-death code, and counts the requests.
func kissingServer(t *testing.T, code string, asked *atomic.Int32) string {
	return fakeTimeServer(t, 0, func(reply []byte) []byte {
		asked.Add(1)
		reply[0] |= 0xc0
		reply[1] = 0
		copy(reply[12:], code)
		return reply
	})
}

func TestClockMovesNoFasterThanItsBound(t *testing.T) {
	server := func(ahead time.Duration) string { return fakeTimeServer(t, ahead, bytes.Clone) }
	flipped := func(at int, bits byte) string {
		return fakeTimeServer(t, time.Hour, func(r []byte) []byte { r[at] ^= bits; return r })
	}
	liar := server(time.Hour)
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
		"one broken of two": {[]string{flipped(1, 2), server(time.Hour)}, day, true},
		"a liar, twice":     {[]string{liar, liar, server(-time.Hour)}, 0, false},
		"off":               {[]string{timeservers.Off}, 0, false},
		"another request":   {[]string{flipped(24, 1)}, 0, true},
		"unsynchronized":    {[]string{flipped(0, 0xc0)}, 0, true},
		"stratum 0":         {[]string{flipped(1, 2)}, 0, true},
		"short":             {[]string{fakeTimeServer(t, time.Hour, func(r []byte) []byte { return r[:47] })}, 0, true},
	} {
		var moved time.Duration
		err := recordingKeeper(t, &moved, c.servers...).correctDrift(t.Context())
		if inADay := moved * (24 * time.Hour / clockPoll); inADay != c.want || (err != nil) != c.fails {
			t.Errorf("%s: %v in a day, want %v; error %v", name, inADay, c.want, err)
		}
	}
}

// The init backs off only for a limited time, so that a forged kiss-o'-death packet cannot stop clock corrections permanently. The
// code INIT does not ask for a backoff.
func TestInitBacksOffAfterKissOfDeath(t *testing.T) {
	const polls = 10
	for code, want := range map[string]int32{"DENY": 2, "RSTR": 2, "RATE": 2, "INIT": polls} {
		var asked atomic.Int32
		var moved time.Duration
		kissing := kissingServer(t, code, &asked)
		k := recordingKeeper(t, &moved, kissing, fakeTimeServer(t, time.Hour, bytes.Clone))
		for poll := range polls {
			if err := k.correctDrift(t.Context()); err == nil || !strings.Contains(err.Error(), kissing) {
				t.Errorf("%s: poll %d reports %v; want an error that names the server", code, poll, err)
			}
		}
		if asked.Load() != want || moved != polls*maxSlew {
			t.Errorf("%s: the server was asked in %d of %d polls, want %d; the clock moved by %v", code, asked.Load(), polls, want, moved)
		}
	}
}

func TestInitReportsOneFailingTimeServerOfSeveral(t *testing.T) {
	var moved time.Duration
	refusing := kissingServer(t, "DENY", new(atomic.Int32))
	err := recordingKeeper(t, &moved, refusing, fakeTimeServer(t, time.Hour, bytes.Clone)).correctDrift(t.Context())
	if err == nil || !strings.Contains(err.Error(), refusing) {
		t.Errorf("the error does not name %s: %v", refusing, err)
	}
	if moved != maxSlew {
		t.Errorf("the other server moved the clock by %v, want %v", moved, maxSlew)
	}
}

func TestInitDiscardsAnswersWithoutUsableTime(t *testing.T) {
	for name, c := range map[string]struct {
		at     int
		field  []byte
		usable bool
	}{
		"root dispersion of 15 seconds": {8, []byte{0, 15, 0, 0}, true},
		"root dispersion of 16 seconds": {8, []byte{0, 16, 0, 0}, false},
		"root dispersion of an hour":    {8, []byte{0x0e, 0x10, 0, 0}, false},
		"root delay of 30 seconds":      {4, []byte{0, 30, 0, 0}, true},
		"largest root delay":            {4, []byte{0xff, 0xff, 0xff, 0xff}, false},
		"no receive timestamp":          {32, make([]byte, 8), false},
		"receive timestamp of 1":        {32, []byte{0, 0, 0, 0, 0, 0, 0, 1}, false},
		"no transmit timestamp":         {40, make([]byte, 8), false},
	} {
		server := fakeTimeServer(t, -time.Hour, func(reply []byte) []byte {
			copy(reply[c.at:], c.field)
			return reply
		})
		var moved time.Duration
		err := recordingKeeper(t, &moved, server).correctDrift(t.Context())
		if (moved != 0) != c.usable || (err == nil) != c.usable {
			t.Errorf("%s: the clock moves by %v; error %v; want a correction: %t", name, moved, err, c.usable)
		}
	}
}

// chooseServers only reads files, so this test contacts no time server.
func TestNetworkDriverSelectsTheDefaultTimeServer(t *testing.T) {
	k := clockKeeper{serversFile: filepath.Join(t.TempDir(), timeservers.File), cardsFolder: t.TempDir()}
	failOnError(t, os.MkdirAll(k.cardsFolder+"/eth0/device", 0o700))
	failOnError(t, os.Symlink("../../drivers/ena", k.cardsFolder+"/eth0/device/driver"))
	for content, want := range map[string]string{"": cloudTimeServers["ena"], "off\n": "", "::1\n": "[::1]:123"} {
		failOnError(t, os.WriteFile(k.serversFile, []byte(content), 0o600))
		if got, err := k.chooseServers(); err != nil || strings.Join(got, " ") != want {
			t.Errorf("the file %q selects the servers %q, %v; want %q", content, got, err, want)
		}
	}
}
