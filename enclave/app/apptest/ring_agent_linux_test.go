package apptest

import "github.com/claviger/claviger/cmd/claviger-guest/inprocess"

func init() { runAgent = inprocess.RunAgent }
