package api

import "fmt"

// HandedOver returns the operators that the statement with this sequence number has appointed. A later statement may have
// replaced them. The argument signed is an encoded mandate that ParseMandate has verified.
func HandedOver(signed []byte, sequence uint64) (Operators, error) {
	list, err := parseMandates(signed)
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
