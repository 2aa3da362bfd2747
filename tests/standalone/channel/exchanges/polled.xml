<?xml version='1.0' encoding='UTF-8'?>
<!-- A server that names a pause, an action and several addresses. -->
<response xmlns="https://update.example.com/protocol" protocol='3.0' server='core'>
 <daystart elapsed_seconds='49008'/>
 <app appid='5F1D6B0A-2C4E-4F7A-9B1C-3D2E8A7C6F01' status='ok'>
  <updatecheck PollInterval='7200' status='ok'>
   <urls><url codebase='https://a.example.com/'/><url codebase='https://b.example.com/'/></urls>
   <manifest version='2026.9.0'>
    <packages><package name='update.gz' hash='2jmj7l5rSw0yVb/vlWAYkK/YBwk=' size='1' required='false'/></packages>
    <actions><action event='postinstall' sha256='47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=' needsadmin='false'/></actions>
   </manifest>
  </updatecheck>
 </app>
</response>
