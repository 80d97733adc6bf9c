package simcluster

import (
	"fmt"
	"io"

	"github.com/claviger/claviger/kds/node/nodetest"
)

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
