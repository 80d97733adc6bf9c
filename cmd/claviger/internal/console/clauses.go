package console

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/policy"
)

// clauseTopics says what the clauses of a policy are about. The first topic that fits a clause counts.
var clauseTopics = []struct {
	topic   policy.Topic
	subject string
}{
	{policy.TopicOperators, "the operators' machine lists and exceptions"},
	{policy.TopicRequest, "the request"},
	{policy.TopicRevocation, "the security version"},
	{policy.TopicPlatform, "the machine's security level"},
	{policy.TopicMachine, "the machine and its firmware"},
	{policy.TopicIdentity, "the measurements or the signer of the code"},
	{policy.TopicEnvironment, "the settings of the enclave or VM"},
}

// explainClauses says what failed clauses are about, as in "the security version (min_svn)".
func explainClauses(clauses []string) string {
	var subjects []string
	bySubject := map[string][]string{}
	for _, clause := range clauses {
		subject := subjectOfClause(clause)
		if bySubject[subject] == nil {
			subjects = append(subjects, subject)
		}
		bySubject[subject] = append(bySubject[subject], clause)
	}
	for i, subject := range subjects {
		subjects[i] = fmt.Sprintf("%s (%s)", subject, strings.Join(bySubject[subject], ", "))
	}
	return strings.Join(subjects, ", and ")
}

func subjectOfClause(clause string) string {
	for _, c := range clauseTopics {
		if (policy.Failure{Clause: clause}).Concerns(c.topic) {
			return c.subject
		}
	}
	return "other properties"
}
