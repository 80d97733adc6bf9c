package dev

import (
	"errors"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// failingOutput keeps what it was asked to write, and fails.
type failingOutput struct{ text strings.Builder }

func (o *failingOutput) Write(p []byte) (int, error) {
	o.text.Write(p)
	return 0, errors.New("the disk is full")
}

func TestServersStopIfTheirOutputFails(t *testing.T) {
	testtier.Long(t)
	dir := t.TempDir()
	for _, args := range [][]string{
		{"dev", "--json", "--dir", dir, "--functions", "127.0.0.1:0", "--public", "127.0.0.1:0"},
		{"sim", "pcs", "--json", "--sim", filepath.Join(dir, "world.json"), "--port", "0"},
	} {
		var out failingOutput
		s := &cli.Streams{Out: &out, Err: io.Discard}
		root := &cobra.Command{Use: "claviger"}
		root.AddCommand(DevCommand(s), SimCommand(s))
		code := cli.Run(t.Context(), root, s, args)
		addresses := regexp.MustCompile(`127\.0\.0\.1:\d+`).FindAllString(out.text.String(), -1)
		if code != 1 || len(addresses) == 0 {
			t.Fatalf("%s: exit code %d, output %s; want 1 and a listen address", args, code, &out.text)
		}
		for _, address := range addresses {
			l, err := net.Listen("tcp", address)
			if err != nil {
				t.Fatalf("%s has left its listener open: %v", args, err)
			}
			_ = l.Close()
		}
	}
}

func TestPrintedCommandsReachTheDevCluster(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, c := range []struct{ dir, env, want string }{
		{"claviger-dev", "CLAVIGER_SIM=claviger-dev/world.json", "claviger console\n"},
		{"claviger-dev", "CLAVIGER_SIM=other/world.json", "claviger console --sim claviger-dev/world.json\n"},
		{"play", "CLAVIGER_CLUSTER=prod", "claviger console --sim play/world.json --cluster play/cluster.json\n"},
		{"play", "", "claviger console --sim play/world.json\n"},
	} {
		d := &simsite.Dev{World: filepath.Join(c.dir, "world.json"), Cluster: filepath.Join(c.dir, "cluster.json")}
		var out strings.Builder
		printDev(&out, d, devClusterFlags(&cli.Streams{Env: []string{c.env}}, d))
		if !strings.Contains(out.String(), c.want) {
			t.Errorf("in %s with %q, want %q in:\n%s", c.dir, c.env, c.want, &out)
		}
	}
}
