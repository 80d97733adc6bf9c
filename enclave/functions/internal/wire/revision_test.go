package wire

import (
	"testing"

	"github.com/claviger/claviger/internal/revision/revisiontest"
)

// firstFields lists the message fields that the first release knows. Never add to it.
const firstFields = `
CallMessage.1 CallMessage.2 CallMessage.3 DeployMessage.1 DeployMessage.2
Deployment.1 Deployment.2 Deployment.3 Deployment.4 Deployment.5 Deployment.6
ReplyMessage.1 ReplyMessage.2 ReplyMessage.3 ReplyMessage.4 ReplyMessage.5 ReplyMessage.6 ReplyMessage.7 ReplyMessage.8 LogMessage.1 LogMessage.2
CallDocument.code_hash CallDocument.request DeployDocument.request ReplyDocument.reply
RuntimeDocument.constraint RuntimeDocument.public_key RuntimeDocument.session`

func TestLaterFieldsHaveSinceTags(t *testing.T) {
	t.Parallel()
	revisiontest.Fields(t, firstFields, Speaks,
		CallMessage{}, DeployMessage{}, ReplyMessage{}, CallDocument{}, DeployDocument{}, ReplyDocument{}, RuntimeDocument{})
}
