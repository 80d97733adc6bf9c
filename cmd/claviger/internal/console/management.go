package console

import (
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// useManagementKey makes the clients query management APIs instead of admin listeners, if a key file is given.
func useManagementKey(s *cli.Streams, file string, all ...*adminClient) error {
	if file == "" {
		return nil
	}
	key, err := files.ReadOperator(s, file)
	if err != nil {
		return err
	}
	transport, err := connect.AdminTransport(key)
	for _, h := range all {
		h.client.Transport = transport
	}
	return err
}
