package apptest_test

import (
	"bytes"
	"context"
	"io"
	"testing"

	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/webhost/client"
)

// measuringHost records the sizes of the responses that it carries.
type measuringHost struct {
	client.Host
	sizes []int
}

func (h *measuringHost) Deliver(ctx context.Context, message io.Reader) (io.ReadCloser, error) {
	response, err := h.Host.Deliver(ctx, message)
	if err != nil {
		return nil, err
	}
	defer response.Close()
	raw, err := io.ReadAll(response)
	h.sizes = append(h.sizes, len(raw))
	return io.NopCloser(bytes.NewReader(raw)), err
}

func TestPaddingHidesTheSizeOfResponses(t *testing.T) {
	t.Parallel()
	m := apptest.New(t).Machine("m")
	for _, padding := range []mail.Padding{nil, mail.Fixed(20_000), mail.NewMovingMaximum(10)} {
		cfg := shop
		cfg.Padding = padding
		running := m.Start(cfg)
		host := &measuringHost{Host: apptest.NewDoor(running)}
		for _, size := range []int{9000, 1} {
			if got, err := running.ClientAt(host).Call(t.Context(), "orders", make([]byte, size)); err != nil || len(got) != size+len(": I") {
				t.Fatalf("%T: %d bytes, %v", padding, len(got), err)
			}
		}
		if alike := host.sizes[0] == host.sizes[len(host.sizes)-1]; alike != (padding != nil) {
			t.Errorf("%T: the host sees the sizes %v", padding, host.sizes)
		}
		running.Stop()
	}
}
