package api

import "fmt"

// HandedOver returns the operators who were appointed by the statement with this sequence number. A later statement may have
// replaced them. The mandate is the encoded chain of statements that proves who the operators are, and ParseMandate must have
// verified it.
func HandedOver(mandate []byte, sequence uint64) (Operators, error) {
	list, err := parseMandates(mandate)
	if err != nil {
		return Operators{}, err
	}
	for i := range list {
		st, err := ParseAdmin(list[i].Statement)
		if err != nil {
			return Operators{}, err
		}
		if st.Sequence != sequence || st.Kind != AdminOperators {
			continue
		}
		body, err := st.Open()
		if c, ok := body.(*OperatorsChange); ok {
			return c.Operators, nil
		}
		return Operators{}, err
	}
	return Operators{}, fmt.Errorf("%w: statement %d did not change the operators", ErrAdmin, sequence)
}
