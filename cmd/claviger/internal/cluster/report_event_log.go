package cluster

import (
	"context"
	"crypto/tls"
	"net"
	"strconv"

	"github.com/claviger/claviger/cmd/internal/manageapi"
)

// askEventLog adds what explains unexpected registers or an unusable quote. A serving node gives it only on its management port.
// Earlier releases and some platforms have no event log, so its absence is not a failure.
func (n *nodeReport) askEventLog(ctx context.Context, setupKey []tls.Certificate) {
	address := n.Address
	if n.Door == nil {
		host, text, _ := net.SplitHostPort(address)
		port, err := strconv.Atoi(text)
		if err != nil || len(setupKey) == 0 || n.Quote == nil {
			return
		}
		address = hostPort(host, port-apiAbove+manageapi.ManagementAbove)
	}
	c := newDoorClient(address, setupKey...)
	defer c.client.CloseIdleConnections()
	var answer manageapi.EventLog
	if c.call(ctx, manageapi.EventLogPath, nil, &answer) == nil {
		n.EventLog, n.RejectedQuote = answer.Log, answer.RejectedQuote
	}
}
