package dev

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"text/template"

	_ "embed"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/sim/simworld"
)

//go:embed node.yaml.tmpl
var nodeTemplate string

//go:embed fn.yaml.tmpl
var fnTemplate string

func SimCommand(s *cli.Streams) *cobra.Command {
	return cli.Group("sim", "Create and control a simulated TEE environment (a \"world\")", simInitCommand(s), simPCSCommand(s), simQuoteCommand(s),
		simEvaluationCommand(s), simUpdateCommand(s), simFirmwareCommand(s), simDayCommand(s))
}

// simNode is what a node's configuration file is made from.
type simNode struct {
	Slot                     string
	PeerPort, APIPort, Admin int
	Join, Endpoints          []string
	NodePolicy, Operator     string
	FnAPI, FnAdmin           int
	Machine                  string
	AWS                      bool
	Genesis                  bool
}

const (
	simSlots    = "abc"
	maxBasePort = 65000
)

func simInitCommand(s *cli.Streams) *cobra.Command {
	port, again, aws := 7100, false, false
	cmd := &cobra.Command{
		Use: "init DIR", Short: "Write a simulated world and configurations for three key nodes and a function host",
		Long: `Creates DIR with world.json (the seed of the simulated vendor keys), a.yaml, b.yaml and c.yaml for three key nodes, and
fn.yaml for a function host. Existing files are never overwritten, but --again deletes an existing world with its
cluster file and all its data. With --aws, the four machines are simulated AWS instances.

The simulator protects nothing: anyone with world.json can forge any evidence.`,
		Example: "  claviger sim init tour\n  claviger sim init tour --port 9100",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if port < 1 || port > maxBasePort {
				return cli.Usagef("--port %d: use 1 to %d; the 499 ports above it are reserved too", port, maxBasePort)
			}
			if again {
				if err := simRemove(args[0], port); err != nil {
					return err
				}
			}
			return simInit(s, args[0], port, aws)
		},
	}
	cmd.Flags().BoolVar(&again, "again", false, "delete the world in DIR and all its data, and create a new one")
	cmd.Flags().BoolVar(&aws, "aws", false, "run the nodes and the function host on NitroTPM; the cluster then allows AWS")
	cmd.Flags().IntVar(&port, "port", port, "base port: nodes listen 1 to 3, 101 to 103 and 201 to 203 above it, the function host 301 and 302")
	return cmd
}

// SimPorts are what the configurations listen on, above the base port.
var SimPorts = []int{1, 2, 3, 101, 102, 103, 201, 202, 203, 301, 302}

// portsInUse returns those of the ports that somebody listens on.
func portsInUse(base int) (taken []int) {
	for _, above := range SimPorts {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", base+above))
		if cli.IsAddressInUse(err) {
			taken = append(taken, base+above)
		}
		if err == nil {
			_ = l.Close()
		}
	}
	return taken
}

func portList(ports []int) string {
	return strings.Trim(strings.ReplaceAll(fmt.Sprint(ports), " ", ", "), "[]")
}

// simRemove deletes what simInit and the daemons have written, if it is a simulated world and nobody uses it.
func simRemove(dir string, port int) error {
	if _, err := sim.OpenWorld(filepath.Join(dir, "world.json")); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("%w; nothing was deleted", err)
	}
	if taken := portsInUse(port); len(taken) > 0 {
		return fmt.Errorf("something listens on port %s, perhaps nodes of the world in %s: stop it first, or choose other ports with --port; nothing was deleted", portList(taken), dir)
	}
	for _, name := range []string{"world.json", "world-history.json", "cluster.json", "operator.key", "a.yaml", "b.yaml", "c.yaml", "fn.yaml", "data"} {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

func simInit(s *cli.Streams, dir string, port int, aws bool) error {
	image := simworld.NodeImage
	if aws {
		image.Kind = enclave.NitroTPM
	}
	operator, seed := cluster.NewKey()
	list := []files.New{{Name: "operator.key", Content: seed, Secret: true}}
	for i, slot := range strings.Split(simSlots, "") {
		node := simNode{
			Slot: slot, PeerPort: port + i + 1, APIPort: port + 100 + i + 1, Admin: port + 200 + i + 1,
			NodePolicy: image.Constraint(), Operator: operator, Machine: "kds-" + slot, AWS: aws, Genesis: i == 0,
		}
		for j := range simSlots {
			if j != i {
				node.Join = append(node.Join, fmt.Sprintf("127.0.0.1:%d", port+j+1))
				node.Endpoints = append(node.Endpoints, fmt.Sprintf("127.0.0.1:%d", port+100+j+1))
			}
		}
		list = append(list, fill(slot+".yaml", nodeTemplate, node))
	}
	fn := simNode{FnAPI: port + 301, FnAdmin: port + 302, Machine: "fn-1", AWS: aws}
	list = append(list, fill("fn.yaml", fnTemplate, fn))
	if err := createWorld(dir, list); errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%w; choose a directory without a world, or start again with --again", err)
	} else if err != nil {
		return err
	}
	names := append([]string{simworld.WorldFile}, files.Names(list)...)
	out := struct {
		Dir   string   `json:"dir"`
		Files []string `json:"files"`
		InUse []int    `json:"ports_in_use,omitempty"`
	}{dir, names, portsInUse(port)}
	return s.Print(out, func(w io.Writer) {
		in := func(name string) string { return remedy.Path(filepath.Join(dir, name)) }
		fmt.Fprintf(w, "Wrote %s to %s. Next, run each of these in its own terminal:\n\n", strings.Join(names, ", "), dir)
		fmt.Fprintf(w, "  clavigerd-sim --genesis %s\n", in("a.yaml"))
		fmt.Fprintf(w, "  clavigerd-sim %s\n", in("b.yaml"))
		fmt.Fprintf(w, "  clavigerd-sim %s\n", in("c.yaml"))
		fmt.Fprintf(w, "  claviger-fn-sim %s\n", in("fn.yaml"))
		fmt.Fprintf(w, "\nThen:\n\n  claviger cluster status --sim %s\n", in(simworld.WorldFile))
		if len(out.InUse) > 0 {
			fmt.Fprintf(w, "\nSomething listens on port %s already, perhaps nodes of an earlier run: stop it first, or choose other ports with --port.\n", portList(out.InUse))
		}
	})
}

// createWorld makes a world and the files beside it, or none of them.
func createWorld(dir string, list []files.New) error {
	if err := simsite.MakeDirectory(dir); err != nil {
		return err
	}
	undo, err := files.CreateAll(dir, list)
	if err != nil {
		return err
	}
	if _, err := sim.CreateWorld(filepath.Join(dir, simworld.WorldFile)); err != nil {
		return errors.Join(err, undo())
	}
	return nil
}

// fill makes a configuration from one of the embedded templates.
func fill(name, text string, data simNode) files.New {
	var b strings.Builder
	if err := template.Must(template.New(name).Parse(text)).Execute(&b, data); err != nil {
		panic(err) // the template names a field that simNode lacks
	}
	return files.New{Name: name, Content: b.String()}
}
