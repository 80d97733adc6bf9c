package engine

// Caller identifies on whose behalf a function runs.
type Caller struct {
	Name     string // the name of the caller's key, if the project requires caller keys
	Schedule string // the schedule that triggered the call, if any
}

// Callers is an optional interface of a Host that can identify the caller. If the Host does not implement it, every
// caller is anonymous.
type Callers interface {
	Caller() Caller
}

// callerInfo implements opCaller, by which a function asks the host about its caller. Argument 1 selects the field of
// Caller to return: 1 for the schedule, and any other number for the name.
func (c *hostCall) callerInfo() value {
	which := c.intArg(1)
	if c.badArgs {
		return c.refuse(refuseInvalid)
	}
	if !c.st.chargeHostCall(0) {
		return c.refuse(refuseQuota)
	}
	var who Caller
	if host, ok := c.st.host.(Callers); ok {
		who = host.Caller()
	}
	if which == 1 {
		return c.newBytes([]byte(who.Schedule))
	}
	return c.newBytes([]byte(who.Name))
}
