package simcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/kds/node/nodetest"
)

// portWait is how long a node waits for a port that is in use. The port of a node that has just stopped can be in use for a moment,
// because a child process has a copy of every socket between its fork and its exec.
const portWait = time.Second

// bindNode creates a node at the addresses of config, or at any free ports if those stay in use.
func bindNode(ctx context.Context, newNode func(node.Config) (*node.Node, error), config node.Config) (*node.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, portWait)
	defer cancel()
	n, err := newNode(config)
	for errors.Is(err, syscall.EADDRINUSE) {
		if pause.For(ctx, pollInterval) != nil {
			break
		}
		n, err = newNode(config)
	}
	if err == nil || config.PeerListen == anyPort {
		return n, err
	}
	config.PeerListen = anyPort
	config.APIListen = anyPort
	return newNode(config)
}

// ReservePlaces returns addresses for StartAt, whose ports stay reserved until reservation is closed. Without that, the system can
// assign a stopped node's port to another socket. The node then restarts at a new address, where running clients do not find it.
func ReservePlaces(slots []string) (places map[string]Place, reservation io.Closer, err error) {
	var offsets []int
	for offset := range 2 * len(slots) {
		offsets = append(offsets, offset)
	}
	base, reservation, err := nodetest.Ports(offsets...)
	if err != nil {
		return nil, nil, err
	}
	places = map[string]Place{}
	for i, slot := range slots {
		port := base + 2*i
		places[slot] = Place{Peer: fmt.Sprint("127.0.0.1:", port), API: fmt.Sprint("127.0.0.1:", port+1)}
	}
	return places, reservation, nil
}
