// The app trades is a register of trades between companies, which log in with X.509 certificates. Each company sees only its own trades.
// The owner of the machine sees none. examples/trades/README.md shows how to run it.
package main

import (
	"crypto/x509"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"strings"

	"github.com/claviger/claviger/enclave/app"
)

//go:embed trust
var trust embed.FS

func main() {
	config, err := configure(trust)
	if err != nil {
		log.Fatal(err)
	}
	app.Main(config)
}

// configure returns the app that trusts the cluster and the certificate authorities in the folder trust.
func configure(files fs.FS) (app.Config, error) {
	cluster, clusterErr := fs.ReadFile(files, "trust/cluster.json")
	authorities, authoritiesErr := fs.ReadFile(files, "trust/ca.pem")
	if err := errors.Join(clusterErr, authoritiesErr); err != nil {
		return app.Config{}, fmt.Errorf("put cluster.json and ca.pem into the folder trust, and build again: %w", err)
	}
	name, _ := fs.ReadFile(files, "trust/name.txt") // optional
	r := &register{name: strings.Trim(string(name), "\ufeff \t\r\n"), roots: x509.NewCertPool()}
	if !r.roots.AppendCertsFromPEM(authorities) {
		return app.Config{}, errors.New("trust/ca.pem has no certificate in PEM")
	}
	return app.Config{
		Name:    "trades",
		Cluster: cluster,
		Start:   r.open,
		Stop:    r.close,
		Topics: map[string]app.Topic{
			"login":     topic(r, r.logIn),
			"parties":   topic(r, loggedIn(listParties)),
			"propose":   topic(r, loggedIn(propose)),
			"confirm":   topic(r, loggedIn(confirm)),
			"cancel":    topic(r, loggedIn(cancel)),
			"trades":    topic(r, loggedIn(listTrades)),
			"positions": topic(r, loggedIn(listPositions)),
		},
	}, nil
}
