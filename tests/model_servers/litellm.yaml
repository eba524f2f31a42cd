model_list:
  - model_name: qwen3-scripted
    litellm_params:
      model: ollama_chat/qwen3-scripted
      api_base: os.environ/OLLAMA_API_BASE
    model_info:
      supports_function_calling: true
litellm_settings:
  telemetry: false
  disable_hf_tokenizer_download: true
  drop_params: true
