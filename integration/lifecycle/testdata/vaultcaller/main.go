// Vaultcaller makes requests with Vault's own client and its defaults, for BenchmarkWeatherBesideVault. It is a module of its own, so that
// Claviger does not depend on that client.
//
// VAULT_ADDR, VAULT_TOKEN and VAULT_CACERT name the server. Each line of the standard input is a path and a JSON body to write there.
// Each line of the standard output is the answer, as JSON.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"log"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/vault/api"
)

const deadline = 30 * time.Second // as for Claviger's callers

type answer struct {
	Data  map[string]any
	Error string
}

func main() {
	client, err := api.NewClient(api.DefaultConfig())
	if err != nil {
		log.Fatal(err)
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		path, body, _ := strings.Cut(lines.Text(), " ")
		if err := json.NewEncoder(os.Stdout).Encode(write(client, path, body)); err != nil {
			log.Fatal(err)
		}
	}
}

func write(client *api.Client, path, body string) answer {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	secret, err := client.Logical().WriteBytesWithContext(ctx, path, []byte(body))
	switch {
	case err != nil:
		return answer{Error: err.Error()}
	case secret == nil:
		return answer{Error: "the answer is empty"}
	}
	return answer{Data: secret.Data}
}
