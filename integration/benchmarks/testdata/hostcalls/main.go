// Command hostcalls is the client of BenchmarkHostCalls. It runs in a directory of 'claviger sim init', and takes the address of
// a node. For each input line "OPERATION CLIENTS COUNT", each client repeats the operation, and the command prints "done".
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"sync"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

var request = api.KeyRequest{Constraint: sim.App("app").Constraint(), Name: "db", Purpose: "aes-256", Version: api.Version{Generation: 1, Counter: 1}}

func main() {
	config := readConfig(os.Args[1])
	var connected []*client.Client
	for {
		var operation string
		var clients, count int
		_, err := fmt.Scanln(&operation, &clients, &count)
		if err == io.EOF {
			return
		}
		check(err)
		for len(connected) < clients {
			connected = append(connected, connect(config))
		}
		var running sync.WaitGroup
		for _, c := range connected[:clients] {
			running.Go(func() {
				for range count {
					if operation == "connect" {
						connect(config).Close()
					} else {
						release(c)
					}
				}
			})
		}
		running.Wait()
		fmt.Println("done")
	}
}

func readConfig(address string) client.Config {
	file, err := clusterfile.Read("cluster.json")
	check(err)
	world, err := sim.OpenWorld("world.json")
	check(err)
	machine, err := world.Machine("app")
	check(err)
	app, err := machine.Launch(sim.App("app"))
	check(err)
	return client.Config{
		ClusterID: file.ClusterID,
		Endpoints: []string{address},
		NoMembers: true,
		Root:      world.Root(),
		Attest:    ratls.Attester(app.Quote, world.Collateral),
	}
}

// connect returns a new client that has opened its channel and obtained a key.
func connect(config client.Config) *client.Client {
	c, err := client.New(config)
	check(err)
	release(c)
	return c
}

func release(c *client.Client) {
	key, _, err := c.Key(context.Background(), request)
	check(err)
	key.Destroy()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
