package client

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A receipt that the client already has stands only for the same value. Any other value needs a valid signature.
func TestChangedRegisterNeedsANewReceipt(t *testing.T) {
	for name, change := range map[string]func(*api.RegisterResult){
		"version": func(r *api.RegisterResult) { r.Version++ },
		"digest":  func(r *api.RegisterResult) { r.Digest[0]++ },
		"epoch":   func(r *api.RegisterResult) { r.Epoch++ },
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				n := s.startNode("a:1")
				reads := 0
				n.service.answerStep = answerWith(api.RegisterDone, 7)
				n.service.reply = func(r *api.RegisterReply) {
					if reads++; reads == 3 {
						change(&r.Results[0])
					}
				}
				r := s.openRegister("a:1")
				for range 2 {
					if version, _, err := r.Read(s.Context()); err != nil || version != 7 {
						s.Fatalf("Read = %d, %v, want 7", version, err)
					}
				}
				if _, _, err := r.Read(s.Context()); !errors.Is(err, ErrReply) {
					s.Errorf("got %v, want ErrReply", err)
				}
			})
		})
	}
}
