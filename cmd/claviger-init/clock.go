//go:build linux

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/timeservers"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/pause"
)

const (
	clockPoll = 10 * time.Minute
	// maxSlew is the offset that the kernel can correct between two polls, at its fixed rate of 500 ppm (43 seconds a day).
	// NTP is not authenticated, so the init never steps the clock: forged replies need a week to move it by five minutes.
	maxSlew    = clockPoll / 2000
	ntpTimeout = 3 * time.Second
)

// Fields of an SNTP packet (RFC 4330, section 4).
const (
	ntpPacketSize         = 48
	ntpVersion            = 4
	ntpModeClient         = 3
	ntpModeServer         = 4
	ntpLeapUnsynchronized = 3
	ntpMaxStratum         = 15

	// Offsets of the timestamps, which are 8 bytes each.
	ntpOriginateAt = 24
	ntpReceiveAt   = 32
	ntpTransmitAt  = 40
)

// cloudTimeServers maps the driver of a cloud's network card to that cloud's NTP service.
var cloudTimeServers = map[string]string{"ena": "169.254.169.123:123", "gve": "metadata.google.internal:123"}

// clockKeeper corrects the drift of the machine's clock.
type clockKeeper struct {
	serversFile string // lists the configured time servers; see package timeservers
	cardsFolder string // the folder of the network cards in sysfs
	slew        func(time.Duration) error
}

// run corrects the clock now, and then every clockPoll until ctx ends.
func (k clockKeeper) run(ctx context.Context) {
	var problem errorThrottle
	for wait := time.Duration(0); pause.For(ctx, wait) == nil; wait = clockPoll {
		if err := k.correctDrift(ctx); err != nil {
			problem.report(fmt.Errorf("clock: %+.500q", err)) // quoted, because the host chose the server names in the error
		}
	}
}

// correctDrift slews the clock towards the median of the servers that answer. It fails only if none of them does.
func (k clockKeeper) correctDrift(ctx context.Context) error {
	servers, err := k.chooseServers()
	if err != nil {
		return err
	}

	var offsets []time.Duration
	var failures error
	for _, server := range servers {
		offset, err := queryOffset(ctx, server)
		if err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", server, err))
			continue
		}
		offsets = append(offsets, offset)
	}
	if len(offsets) == 0 {
		return failures
	}

	if len(offsets)%2 == 0 { // the machine's own clock breaks a tie
		offsets = append(offsets, 0)
	}
	slices.Sort(offsets)
	offset := offsets[len(offsets)/2]
	if offset.Abs() > time.Minute {
		log.Printf("the time servers differ from the clock by %v; the init corrects at most 43 seconds a day", offset.Round(time.Second))
	}
	return k.slew(max(-maxSlew, min(offset, maxSlew)))
}

// chooseServers returns the configured time servers. If there are none, it returns the NTP service of the cloud that
// the network card indicates. It returns no servers if the configuration turns time synchronization off.
func (k clockKeeper) chooseServers() ([]string, error) {
	raw, err := durable.Read(k.serversFile, timeservers.MaxFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	servers, err := timeservers.Parse(raw)
	if err != nil || slices.Contains(servers, timeservers.Off) {
		return nil, err
	}
	drivers, _ := filepath.Glob(k.cardsFolder + "/*/device/driver") // fails for bad patterns only
	for _, link := range drivers {
		driver, _ := os.Readlink(link)
		if server, known := cloudTimeServers[filepath.Base(driver)]; known && len(servers) == 0 {
			servers = []string{server}
		}
	}
	return servers, nil
}

// queryOffset returns how far a server's clock is ahead of this machine's. It uses SNTP (RFC 4330, section 5).
func queryOffset(ctx context.Context, server string) (time.Duration, error) {
	conn, err := (&net.Dialer{Timeout: ntpTimeout}).DialContext(ctx, "udp", server)
	if err != nil {
		return 0, err
	}
	defer conn.Close()

	var request, reply [ntpPacketSize]byte
	request[0] = ntpVersion<<3 | ntpModeClient
	nonce := request[ntpTransmitAt:]
	rand.Read(nonce) // the server echoes this timestamp, so an off-path attacker cannot forge a reply
	sent := time.Now()
	_, writeErr := conn.Write(request[:])
	deadlineErr := conn.SetDeadline(sent.Add(ntpTimeout))
	if err := errors.Join(writeErr, deadlineErr); err != nil {
		return 0, err
	}

	n, err := conn.Read(reply[:])
	received := time.Now()
	if err != nil {
		return 0, err
	}
	mode := reply[0] & 7
	if n < len(reply) || mode != ntpModeServer || !bytes.Equal(reply[ntpOriginateAt:ntpReceiveAt], nonce) {
		return 0, errors.New("the packet is not an answer to this request")
	}
	leap := reply[0] >> 6
	stratum := reply[1]
	hasTime := binary.BigEndian.Uint64(reply[ntpTransmitAt:]) != 0
	if leap == ntpLeapUnsynchronized || stratum == 0 || stratum > ntpMaxStratum || !hasTime {
		return 0, errors.New("the server is not synchronized, or refuses this client")
	}
	return (stampOffset(reply[ntpReceiveAt:], sent) + stampOffset(reply[ntpTransmitAt:], received)) / 2, nil
}

// ntpStamp converts t to an NTP timestamp: the seconds since 1900, as a 32.32 fixed-point number.
func ntpStamp(t time.Time) uint64 {
	const secondsFrom1900To1970 = 2208988800
	seconds := uint64(t.Unix() + secondsFrom1900To1970)
	fraction := uint64(t.Nanosecond()) << 32 / 1e9
	return seconds<<32 | fraction
}

// stampOffset returns how far an NTP timestamp is ahead of t. It subtracts modulo 2^64, so it stays correct when the
// seconds wrap in 2036.
func stampOffset(stamp []byte, t time.Time) time.Duration {
	difference := int64(binary.BigEndian.Uint64(stamp) - ntpStamp(t))
	seconds := float64(difference) / (1 << 32)
	return time.Duration(seconds * 1e9)
}

// slewKernelClock is adjtime(3). It replaces any correction that is still in progress.
func slewKernelClock(by time.Duration) error {
	adjustment := unix.Timex{Modes: unix.ADJ_OFFSET_SINGLESHOT}
	setLong(&adjustment.Offset, by.Microseconds())
	_, err := unix.Adjtimex(&adjustment)
	return err
}

// setLong sets a C long, whose size depends on the architecture.
func setLong[T int32 | int64](field *T, value int64) { *field = T(value) }
