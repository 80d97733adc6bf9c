package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
)

// maxOutputFile bounds the saved output of a command, in bytes. A report of 'claviger here' has evidence in it.
const maxOutputFile = 1 << 20

// readOutput reads the saved output of a command. JSON goes into v. Of text it returns the rows with the given names, each of which may
// stand there once.
func readOutput(s *cli.Streams, file string, v any, names ...string) (rows map[string]string, err error) {
	raw, err := s.ReadText(file, maxOutputFile)
	if err != nil {
		return nil, err
	}
	if bytes.HasPrefix(bytes.TrimSpace(raw), []byte("{")) {
		if err := json.Unmarshal(raw, v); err != nil {
			return nil, cli.Usagef("%s: %w", file, err)
		}
		return nil, nil
	}
	rows = map[string]string{}
	for line := range strings.Lines(string(raw)) {
		for _, name := range names {
			value, found := strings.CutPrefix(strings.Join(strings.Fields(line), " "), name+" ")
			if _, twice := rows[name]; found && twice {
				return nil, cli.Usagef("%s has the line %q twice; save each output in a file of its own", file, name)
			} else if found {
				rows[name] = strings.TrimSpace(value)
			}
		}
	}
	return rows, nil
}

// machine is what 'claviger here' has said.
type machine struct {
	Verified   bool   `json:"verified"`
	Simulated  bool   `json:"simulated"`
	Kind       string `json:"kind"`
	Constraint string `json:"constraint"`
	NoNodes    bool   `json:"no_nodes"`

	process [64]byte // identifies the daemon that has answered
}

// readMachine refuses a machine on which no node could run.
func readMachine(s *cli.Streams, file string) (m machine, err error) {
	rows, err := readOutput(s, file, &m, "machine", "verified", "constraint", "nodes")
	if err != nil {
		return m, err
	}
	if rows != nil {
		m.Kind, m.Simulated = strings.CutPrefix(rows["machine"], "SIMULATED machine of kind ")
		m.Verified, m.NoNodes, m.Constraint = strings.HasPrefix(rows["verified"], "yes"), rows["nodes"] != "", rows["constraint"]
	}
	switch {
	case !m.Verified:
		return m, cli.Usagef("%s does not show verified evidence; run 'claviger here' there until its exit code is 0, and save its output", file)
	case m.NoNodes:
		return m, cli.Usagef("%s: nodes cannot run on this machine, because its evidence has no chip id; choose another platform", file)
	case m.Constraint == "" || strings.HasPrefix(m.Constraint, "none"):
		return m, cli.Usagef("%s has no constraint that identifies the machine's code; the file explains why. Specify one with --constraint instead", file)
	}
	m.Constraint = configIDToken.ReplaceAllString(m.Constraint, "")
	return m, nil
}

// askMachine is readMachine for a node that waits at its door.
func askMachine(ctx context.Context, s *cli.Streams, address, sim, dir string) (machine, error) {
	c, err := doorOf(address)
	if err != nil {
		return machine{}, err
	}
	view, err := (&doorFlags{sim: sim, timeout: doorPatience, dir: dir}).examine(ctx, s, c, false, nil)
	if err != nil {
		return machine{}, err
	}
	if view.Constraint == "" {
		return machine{}, cli.Usagef("%s has no constraint that names its code: %s. See 'claviger cluster node --help', and specify one with --constraint", address, view.Unnamed)
	}
	return machine{Simulated: view.Simulated, Constraint: view.Constraint, process: *c.pinned.Load()}, nil
}

// readPublicKeys reads what 'cluster operator-key' has printed. Errors do not repeat the file: it may be a secret key.
func readPublicKeys(s *cli.Streams, file string) (key api.ID, recipient string, err error) {
	var o operatorKeys
	rows, err := readOutput(s, file, &o, "public key", "recipient")
	if err != nil {
		return key, "", err
	}
	if rows != nil {
		o.PublicKey, o.Recipient = rows["public key"], rows["recipient"]
	}
	if key, err = api.ParseID(o.PublicKey); err != nil {
		return key, "", cli.Usagef("%s has no line 'public key' with 64 hex digits; specify a file with the output of 'claviger cluster operator-key', and never the secret key", file)
	}
	if o.Recipient == "" {
		return key, "", cli.Usagef("%s names no key for the operator's share of the recovery key; add the line 'recipient age1…', or make the keys with --share-key", file)
	}
	if err := kds.CheckRecipient(o.Recipient); err != nil {
		return key, "", &cli.UsageError{Err: fmt.Errorf("%s: %w", file, err)}
	}
	return key, o.Recipient, nil
}
