package pcs

import (
	"crypto/x509"
	"math/big"
	"testing"
	"time"
)

func TestAListIsBehindByDateOrNumber(t *testing.T) {
	list := func(day, number int64) *x509.RevocationList {
		return &x509.RevocationList{ThisUpdate: time.Unix(day*86400, 0), Number: big.NewInt(number)}
	}
	for _, c := range []struct {
		day, number int64
		want        bool
	}{{5, 5, false}, {6, 6, false}, {4, 6, true}, {6, 4, true}} {
		if got := behind(list(c.day, c.number), list(5, 5)); got != c.want {
			t.Errorf("day %d, number %d: behind is %t", c.day, c.number, got)
		}
	}
}
