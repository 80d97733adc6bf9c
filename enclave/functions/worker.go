package functions

import (
	"net/http"

	"github.com/claviger/claviger/enclave/functions/client"
)

// Fetch is [client.Client.Fetch].
func (c *Client) Fetch(req *http.Request) (*client.Response, error) {
	r, err := c.twin().Fetch(req)
	return r, errorOf(err)
}
