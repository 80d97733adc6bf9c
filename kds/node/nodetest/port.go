// Package nodetest is not part of the supported API, and can change in any release.
//
// It reserves ports for tests that run nodes.
package nodetest

import (
	"errors"
	"fmt"
	"io"
)

// maxAttempts is how often Ports tries another base port.
const maxAttempts = 10000

// Port reserves a TCP port of 127.0.0.1 for a server that may start and stop there many times. The port stays reserved until
// reservation is closed, even while nothing listens on it.
func Port() (port int, reservation io.Closer, err error) { return Ports(0) }

// Ports is like Port, for servers whose ports are offsets from a base port. It reserves base plus each offset.
func Ports(offsets ...int) (base int, reservation io.Closer, err error) {
	for range maxAttempts {
		base, reservation, err = reserveAtOffsets(offsets)
		if err == nil {
			return base, reservation, nil
		}
	}
	return 0, nil, fmt.Errorf("nodetest: no free ports: %w", err)
}

// reserveAtOffsets reserves any free port for the first offset, which determines the base port. It then tries to reserve the
// ports for the other offsets, and releases all ports if one of them is in use.
func reserveAtOffsets(offsets []int) (int, io.Closer, error) {
	port, first, err := reservePort(0)
	if err != nil {
		return 0, nil, err
	}
	base := port - offsets[0]
	all := reservations{first}
	for _, offset := range offsets[1:] {
		_, next, err := reservePort(base + offset)
		if err != nil {
			return 0, nil, errors.Join(err, all.Close())
		}
		all = append(all, next)
	}
	return base, all, nil
}

// reservations is a list of port reservations that are closed together.
type reservations []io.Closer

func (r reservations) Close() error {
	var err error
	for _, reservation := range r {
		err = errors.Join(err, reservation.Close())
	}
	return err
}
