# node-vault sends all arguments of a call in the body.
node - <<'END'
const assert = require("node:assert/strict");
const connect = require("node-vault");
const status = (code) => (error) => error.response.statusCode === code;
(async () => {
  const vault = connect();
  assert.equal((await vault.health()).sealed, false);
  assert.equal((await vault.status()).sealed, false);
  assert.equal((await vault.tokenLookupSelf()).data.renewable, false);
  assert.equal((await vault.read("secret/data/db")).data.data.DB_USER, "shop");
  for (const client of [vault, connect({ noCustomHTTPVerbs: true })]) {
    assert.deepEqual((await client.list("secret/metadata/")).data.keys, ["db"]);
  }
  await assert.rejects(vault.read("secret/data/none"), status(404));
  await assert.rejects(connect({ token: "wrong" }).read("secret/data/db"), status(403));

  const name = "cards";
  await vault.transitCreateKey({ name, type: "aes256-gcm96" });
  assert.equal((await vault.transitReadKey({ name })).data.latest_version, 1);
  const sealed = await vault.encryptData({ name, plaintext: "aGk=", requestOptions: { timeout: 60000 } });
  const moved = await vault.rewrapData({ name, ciphertext: sealed.data.ciphertext });
  assert.equal((await vault.decryptData({ name, ...moved.data })).data.plaintext, "aGk=");
})();
END
echo "PASSED: node-vault"
