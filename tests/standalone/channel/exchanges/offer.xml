<?xml version="1.0" encoding="UTF-8"?>
<response protocol="3.0" server="nebraska">
 <daystart elapsed_seconds="0"></daystart>
 <app appid="{5f1d6b0a-2c4e-4f7a-9b1c-3d2e8a7c6f01}" status="ok">
  <ping status="ok"></ping>
  <updatecheck status="ok">
   <urls>
    <url codebase="https://updates.example.com/packages/"></url>
   </urls>
   <manifest version="1.1.0">
    <packages>
     <package name="none.txt" hash="2jmj7l5rSw0yVb/vlWAYkK/YBwk=" size="0" required="true"></package>
    </packages>
   </manifest>
  </updatecheck>
 </app>
</response>
