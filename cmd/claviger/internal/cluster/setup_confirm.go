package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/collateral"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/node"
)

// confirmFounding shows the first node's statement, and signs it with keys if the operator agrees. The statement is fetched once, so
// nobody can swap it between reading and signing. The result is true if the node waits for further operators.
func (t *clusterFolder) confirmFounding(ctx context.Context, keys []string) (waits bool, err error) {
	var st node.Statement
	n, s := t.founder, t.streams
	if err := n.call(ctx, manageapi.StatementPath, nil, &st); err != nil {
		return false, err
	}
	view, m, err := viewGenesis(&st)
	if err != nil {
		return false, fmt.Errorf("%s shows no genesis statement: %w", n.address, err)
	}
	if field := n.config.Genesis.FirstDifference(&st, m); field != "" {
		return false, fmt.Errorf("%s presents a different cluster than its %s describes: genesis.%s differs, and nothing was signed. Restart its machine, and repeat this command",
			n.address, nodeFile, field)
	}
	verifier, now, err := t.verifier(s, n.config.Sim != nil)
	if err != nil {
		return false, err
	}
	trust := &collateral.Trust{Verifier: verifier}
	view.Evidence = judgeGenesis(&st, m, trust, now)
	if view.writeStatement(s.Err); !view.Evidence.OK {
		return false, fmt.Errorf("nothing was signed: %w", view.Evidence.Err)
	}
	for _, warning := range reportedValueWarnings(s, m.NodePolicy, t.pinnedImage(), t.dir) {
		fmt.Fprintln(s.Err, warning)
	}
	if !t.confirmed && !AskForYes(ctx, s, "Check the operators' keys and each line of the node policy, including its firmware. A bootstrap cannot be changed later.\nType yes to sign") {
		return false, errors.New("nothing was signed, because the answer was not \"yes\". The node still waits: repeat this command, or use 'claviger cluster approve --node'")
	}
	list, err := (&approveFlags{keys: keys}).sign(s, &st, m, trust, now, view)
	if err == nil {
		err = n.call(ctx, manageapi.ApprovalsPath, list, &view.AtNode)
	}
	if err != nil || uint64(view.AtNode) < view.Threshold {
		return true, err
	}
	return t.beginFounding(ctx)
}

// AskForYes reads one line. An interrupt counts as no.
func AskForYes(ctx context.Context, s *cli.Streams, question string) bool {
	fmt.Fprintf(s.Err, "%s: ", question)
	defer fmt.Fprintln(s.Err)
	if s.In == nil {
		return false
	}
	typed := make(chan string, 1)
	go func() {
		var line string
		if _, err := fmt.Fscanln(io.LimitReader(s.In, 64), &line); err != nil { // it leaves the next answer unread
			line = ""
		}
		typed <- line
	}()
	select {
	case line := <-typed:
		return strings.TrimSpace(line) == "yes"
	case <-ctx.Done():
		return false
	}
}
