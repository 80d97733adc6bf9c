package policy

import (
	"github.com/claviger/claviger/cmd/claviger/internal/admin"
)

// These types are defined in package admin.
type (
	Reader    = admin.Reader
	Life      = admin.Life
	Trial     = admin.Trial
	Inventory = admin.Inventory
	Ending    = admin.Ending
)

// These constants are defined in package admin.
const (
	MilanTrust   = admin.MilanTrust
	RefuseEnding = admin.RefuseEnding
)

// These functions are defined in package admin.
var (
	CheckDocument     = admin.CheckDocument
	CheckFunctionKeys = admin.CheckFunctionKeys
	ExplainStep       = admin.ExplainStep
	Find              = admin.Find
	Inspect           = admin.Inspect
	LastDay           = admin.LastDay
	LifeOf            = admin.LifeOf
	OnMilan           = admin.OnMilan
	OpenLoss          = admin.OpenLoss
	RefusedKeyName    = admin.RefusedKeyName
	RevokeArgument    = admin.RevokeArgument
	SaveHistory       = admin.SaveHistory
	Sign              = admin.Sign
	TrialOf           = admin.TrialOf
	WaitingOf         = admin.WaitingOf
	WantedText        = admin.WantedText
)
