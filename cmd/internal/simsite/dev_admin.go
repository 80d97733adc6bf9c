package simsite

import (
	"context"
	"encoding/json"
	"net"
	"path/filepath"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/durable"
)

// adminFile tells 'claviger console' the admin addresses of the last run. They change with each start.
const adminFile = "dev-admin.json"

// serveAdmin gives the function host an admin listener on loopback, and writes adminFile.
func (d *Dev) serveAdmin(ctx context.Context, o *DevOptions) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	d.stopAdmin = serveInBackground(ctx, func(ctx context.Context) error {
		return daemon.Serve(ctx, l, d.host.service.Admin(), o.Log)
	})
	addresses := map[string][]string{"functions": {"http://" + l.Addr().String()}}
	for _, slot := range slots {
		addresses["nodes"] = append(addresses["nodes"], "http://"+d.cluster.Node(slot).AdminAddr())
	}
	raw, err := json.Marshal(addresses)
	if err != nil {
		return err
	}
	return durable.Replace(filepath.Join(o.Dir, adminFile), append(raw, '\n'), 0o600)
}
