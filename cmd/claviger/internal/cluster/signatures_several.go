package cluster

import (
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// severalSignatures are the signatures of messages that each operator signs together. One list carries them all.
type severalSignatures []signatures

// newSeveral has no signatures yet. There is at least one message.
func newSeveral(operators *api.Operators, messages [][]byte) (s severalSignatures) {
	for _, message := range messages {
		s = append(s, signatures{Operators: operators, Message: message})
	}
	return s
}

// Add takes signatures over. One that counts for no message is an error.
func (s severalSignatures) Add(list ...api.Approval) error {
	for _, a := range list {
		var err error
		for i := range s {
			if err = s[i].Add(a); err == nil {
				break
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// List returns the signatures, message by message.
func (s severalSignatures) List() (list []api.Approval) {
	for i := range s {
		list = append(list, s[i].List()...)
	}
	return list
}

// Keys returns the public keys of the operators who have signed all messages, in hex.
func (s severalSignatures) Keys() []string {
	keys := s[0].Keys()
	for i := range s[1:] {
		others := s[i+1].Keys()
		keys = slices.DeleteFunc(keys, func(key string) bool { return !slices.Contains(others, key) })
	}
	return keys
}
