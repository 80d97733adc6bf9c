import base64
import hashlib
from typing import Any

import jwt


def is_patched_sgx(appraisal: dict[str, Any]) -> bool:
    """Tells whether the only warning is the TCB status of a fully patched SGX server, and the policy accepts it."""
    verifier = appraisal["ear_verifier_claims"]
    if appraisal["ear_status"] != "warning" or not verifier["github.com/claviger/verdict/v1"]["ok"]:
        return False
    warnings = [name for name, value in appraisal["ear_trustworthiness_vector"].items() if not -32 <= value < 32]
    return warnings == ["hardware"] and verifier["github.com/claviger/claims/v1"]["tcb"]["status"] == "SWHardeningNeeded"


def verify(token: str, *, jwks: dict[str, Any], issuer: str, constraint: str, nonce: str, report_data: bytes) -> dict[str, Any]:
    """Returns the claims about the enclave. Raises jwt.PyJWTError unless the result is acceptable."""
    result = jwt.decode(
        token,
        jwt.PyJWK(jwks["keys"][0]).key,
        algorithms=["EdDSA"],
        issuer=issuer,
        leeway=60,  # seconds by which the clocks may differ
        options={"require": ["exp", "eat_nonce", "ear_status", "submods"]},
    )
    (appraisal,) = result["submods"].values()
    verdict = appraisal["ear_verifier_claims"]["github.com/claviger/verdict/v1"]
    if verdict.get("constraint") != constraint:
        raise jwt.InvalidTokenError("the result is not for our constraint")
    if result["ear_status"] != "affirming" and not is_patched_sgx(appraisal):
        raise jwt.InvalidTokenError("the status is not affirming")
    if result["eat_nonce"] != nonce:
        raise jwt.InvalidTokenError("the result is not for our nonce")
    claims: dict[str, Any] = appraisal["ear_verifier_claims"]["github.com/claviger/claims/v1"]
    if claims["report_data"] != report_data.hex():
        raise jwt.InvalidTokenError("the quote does not have our report data")
    return claims


def verify_token(token: str, *, jwks: dict[str, Any], issuer: str, constraint: str, audience: str, challenge: str, data: bytes = b"") -> dict[str, Any]:
    """Verifies a token of the agent or of Keys.Token."""
    nonce = base64.urlsafe_b64encode(challenge.encode()).decode()
    report_data = hashlib.sha512(f"claviger/token/v1:{audience}\n{challenge}\n".encode() + data).digest()
    return verify(token, jwks=jwks, issuer=issuer, constraint=constraint, nonce=nonce, report_data=report_data)
