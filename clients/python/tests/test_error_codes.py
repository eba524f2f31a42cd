"""Every error code of OpenAI's and Anthropic's SDKs has a decision, because a new one may be a refusal."""

import re
from pathlib import Path

import anthropic
import httpx2
import openai
from support import user

# The `reason` of an error with this code inside a stream, where no status decides.
DECIDED = {
    "content": "bio_policy cyber_policy image_content_policy_violation misalignment_policy_violation",
    "overflow": "context_length_exceeded",
    "invalid": """
        empty_image_file failed_to_download_image image_file_not_found image_file_too_large image_parse_error
        image_too_large image_too_small invalid_base64_image invalid_image invalid_image_format invalid_image_mode
        invalid_image_url invalid_prompt invalid_request invalid_request_error unsupported_image_media_type""",
    "account": """
        api_key_spend_limit_exceeded authentication_error billing_error billing_not_active credit_balance_exhausted
        data_residency_mismatch organization_spend_limit_exceeded organization_usage_limit_exceeded
        project_spend_limit_exceeded rate_limit_error rate_limit_exceeded session_budget_exceeded
        usage_limit_exceeded""",
    "other": """
        active_turn_not_steerable api_error audio_input_unavailable conflict_error
        connection_failed executor_version_incompatible flex_unavailable internal_error max_output_tokens
        memory_path_conflict_error memory_precondition_failed_error not_found_error overloaded_error permission_error
        request_timeout resource_not_found sandbox_error server_error server_overloaded timeout_error
        vector_store_timeout""",
}
REASONS = {code: reason for reason, codes in DECIDED.items() for code in codes.split()}


def codes_in(sdk, files, declaration):
    sources = [file.read_text() for pattern in files for file in Path(sdk.__file__).parent.glob(f"types/{pattern}")]
    literals = re.findall(declaration + r"[^=\n]*Literal\[(.*?)\]", "".join(sources), re.DOTALL)
    return set(re.findall(r'"(\w+)"', "".join(literals)))


def test_the_sdks_have_no_code_without_a_decision():
    of_openai = codes_in(openai, ["**/*response_error.py", "**/*turn_error.py"], "    code: ")
    of_anthropic = codes_in(anthropic, ["shared/*_error.py", "shared/error_type.py"], "(?:    type: |TypeAlias = )")
    assert "server_error" in of_openai and "overloaded_error" in of_anthropic
    assert not (of_openai | of_anthropic) - REASONS.keys()


def test_the_server_judges_each_code_as_decided(fastpaca):
    chat = fastpaca.conversation("chat", "openai-chat")
    chat.append(user("Hello"))
    receipt = chat.window()["receipt"]
    headers = {"authorization": f"Bearer {fastpaca.key}"} if fastpaca.key else {}
    with httpx2.Client(base_url=fastpaca.url, headers=headers, trust_env=False) as http:
        reports = {code: {"receipt": receipt, "error": {"code": code, "message": "No."}} for code in REASONS}
        advice = {code: http.post("/v1/conversations/chat/recovery", json=report) for code, report in reports.items()}
    assert {code: response.json()["reason"] for code, response in advice.items()} == REASONS
