// Command clavigerd-sim is a key node on the simulator. It runs the same code as clavigerd, except for the machine, the
// root of trust and the operators' signatures. It protects nothing.
package main

import (
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/simnode"
)

func main() {
	kdsd.LimitGarbage()
	cli.Main(simnode.Run)
}
