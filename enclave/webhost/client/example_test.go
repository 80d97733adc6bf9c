package client_test

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/enclave/webhost/client"
)

// Send a message to any build that a policy allows, now or after its next update.
func ExampleOpen() {
	ctx := context.Background()
	notes, err := client.Open(ctx, client.Options{
		Cluster: "cluster.json", URL: "https://notes.example.org", App: "notes", Policy: "POLICY:<id>", Sender: "me.sender",
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	answer, err := notes.Call(ctx, "write", []byte("buy milk"))
	fmt.Println(string(answer), err)
}
