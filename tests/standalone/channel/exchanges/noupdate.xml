<?xml version="1.0" encoding="UTF-8"?>
<response protocol="3.0" server="nebraska"><daystart elapsed_seconds="0"></daystart><app appid="{5f1d6b0a-2c4e-4f7a-9b1c-3d2e8a7c6f01}" status="ok"><ping status="ok"></ping><updatecheck status="noupdate"></updatecheck></app></response>
