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
	// pollsAfterKiss is the number of polls that skip a server after it has sent a kiss-o'-death packet. RFC 5905, section 7.4,
	// tells clients to stop for good after DENY and RSTR, but then one forged packet would end all corrections until the next boot.
	pollsAfterKiss = 6
)

var errKissOfDeath = errors.New("the server refuses this client, or asks for fewer requests, so the init leaves it out for an hour")

// Fields of an SNTP packet (RFC 4330, section 4).
const (
	ntpPacketSize         = 48
	ntpVersion            = 4
	ntpModeClient         = 3
	ntpModeServer         = 4
	ntpLeapUnsynchronized = 3
	ntpMaxStratum         = 15

	// ntpMaxRootDistance bounds the root distance, which is a server's own estimate of its error (RFC 5905, appendix A.5.1.1).
	ntpMaxRootDistance = 16 * time.Second

	// Offsets of the fields that are 4 bytes each.
	ntpRootDelayAt      = 4
	ntpRootDispersionAt = 8
	ntpKissCodeAt       = 12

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
	pollsToSkip map[string]int // for each server that has sent a kiss-o'-death
}

// run corrects the clock now, and then every clockPoll until ctx ends.
func (k *clockKeeper) run(ctx context.Context) {
	var throttle errorThrottle
	for wait := time.Duration(0); pause.For(ctx, wait) == nil; wait = clockPoll {
		if err := k.correctDrift(ctx); err != nil {
			throttle.report(fmt.Errorf("clock: %+.2000q", err)) // quoted, because the host chose the server names in the error
		}
	}
}

// correctDrift slews the clock towards the median of the servers that answer. Even if it succeeds, it returns the errors of the
// other servers, because the median of fewer servers protects less than the operator expects.
func (k *clockKeeper) correctDrift(ctx context.Context) error {
	servers, err := k.chooseServers()
	if err != nil {
		return err
	}
	offsets, failures := k.pollServers(ctx, servers)
	if len(offsets) == 0 {
		return failures
	}

	if len(offsets)%2 == 0 { // break a tie by counting the machine's own clock, whose offset is 0
		offsets = append(offsets, 0)
	}
	slices.Sort(offsets)
	offset := offsets[len(offsets)/2]
	if offset.Abs() > time.Minute {
		log.Printf("the time servers differ from the clock by %v; the init corrects at most 43 seconds a day", offset.Round(time.Second))
	}
	return errors.Join(failures, k.slew(max(-maxSlew, min(offset, maxSlew))))
}

// pollServers returns the offsets of the servers that give a usable answer, and an error that names each of the others.
func (k *clockKeeper) pollServers(ctx context.Context, servers []string) (offsets []time.Duration, failures error) {
	pollsToSkip := map[string]int{} // a new map forgets the servers that are no longer configured
	for _, server := range servers {
		if remaining := k.pollsToSkip[server]; remaining > 0 {
			pollsToSkip[server] = remaining - 1
			failures = errors.Join(failures, fmt.Errorf("%s: %w", server, errKissOfDeath))
			continue
		}
		offset, err := queryOffset(ctx, server)
		if errors.Is(err, errKissOfDeath) {
			pollsToSkip[server] = pollsAfterKiss
		}
		if err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", server, err))
			continue
		}
		offsets = append(offsets, offset)
	}
	k.pollsToSkip = pollsToSkip
	return offsets, failures
}

// chooseServers returns the configured time servers. If there are none, it returns the NTP service of the cloud that
// the network card indicates. It returns no servers if the configuration turns time synchronization off.
func (k *clockKeeper) chooseServers() ([]string, error) {
	raw, err := durable.Read(k.serversFile, timeservers.MaxFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	servers, err := timeservers.Parse(raw)
	if err != nil || slices.Contains(servers, timeservers.Off) {
		return nil, err
	}
	// Fall back to the cloud's NTP service, but only if no server is configured.
	drivers, _ := filepath.Glob(k.cardsFolder + "/*/device/driver") // fails for bad patterns only
	for _, link := range drivers {
		driver, _ := os.Readlink(link)
		if server, known := cloudTimeServers[filepath.Base(driver)]; known && len(servers) == 0 {
			servers = []string{server}
		}
	}
	slices.Sort(servers)
	return slices.Compact(servers), nil // a server that is listed twice must not outvote the others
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
	mode := reply[0] & 7 // the low three bits
	if n < len(reply) || mode != ntpModeServer || !bytes.Equal(reply[ntpOriginateAt:ntpReceiveAt], nonce) {
		return 0, errors.New("the packet is not an answer to this request")
	}
	if err := checkUsableTime(reply[:]); err != nil {
		return 0, err
	}
	// The clock offset of RFC 4330: averaging the two directions cancels a symmetric network delay.
	return (stampOffset(reply[ntpReceiveAt:], sent) + stampOffset(reply[ntpTransmitAt:], received)) / 2, nil
}

// checkUsableTime refuses an answer whose timestamps must not move the clock.
func checkUsableTime(reply []byte) error {
	leap := reply[0] >> 6 // the leap indicator, in the top two bits
	stratum := reply[1]
	kissCode := string(reply[ntpKissCodeAt : ntpKissCodeAt+4])
	if stratum == 0 && slices.Contains([]string{"DENY", "RSTR", "RATE"}, kissCode) {
		return fmt.Errorf("%w (kiss-o'-death %s)", errKissOfDeath, kissCode)
	}
	if leap == ntpLeapUnsynchronized || stratum == 0 || stratum > ntpMaxStratum {
		return errors.New("the server is not synchronized")
	}

	rootDistance := shortDuration(reply[ntpRootDelayAt:])/2 + shortDuration(reply[ntpRootDispersionAt:])
	if rootDistance >= ntpMaxRootDistance {
		return fmt.Errorf("the server says that its time may be wrong by %v", rootDistance.Round(time.Second))
	}

	received := binary.BigEndian.Uint64(reply[ntpReceiveAt:])
	transmitted := binary.BigEndian.Uint64(reply[ntpTransmitAt:])
	if received == 0 || transmitted == 0 {
		return errors.New("the answer lacks a timestamp")
	}
	// The server cannot have held the request for longer than the init has waited.
	if stampDifference(transmitted, received).Abs() > ntpTimeout {
		return errors.New("the timestamps of the answer contradict each other")
	}
	return nil
}

// shortDuration reads NTP's short format: seconds as a 16.16 fixed-point number.
func shortDuration(field []byte) time.Duration {
	return time.Duration(binary.BigEndian.Uint32(field)) * time.Second >> 16
}

// ntpStamp converts t to an NTP timestamp: the seconds since 1900, as a 32.32 fixed-point number.
func ntpStamp(t time.Time) uint64 {
	const secondsFrom1900To1970 = 2208988800
	seconds := uint64(t.Unix() + secondsFrom1900To1970)
	fraction := uint64(t.Nanosecond()) << 32 / 1e9
	return seconds<<32 | fraction
}

// stampOffset returns how far an NTP timestamp is ahead of t.
func stampOffset(stamp []byte, t time.Time) time.Duration {
	return stampDifference(binary.BigEndian.Uint64(stamp), ntpStamp(t))
}

// stampDifference returns a minus b. It subtracts modulo 2^64, so it stays correct when the seconds wrap in 2036.
func stampDifference(a, b uint64) time.Duration {
	difference := int64(a - b)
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
